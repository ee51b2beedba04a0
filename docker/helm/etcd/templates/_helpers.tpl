{{- define "etcd.name" -}}
{{- default .Chart.Name .Values.nameOverride | trunc 63 | trimSuffix "-" }}
{{- end }}

{{- define "etcd.fullname" -}}
{{- $name := include "etcd.name" . }}
{{- if .Values.fullnameOverride }}
{{- .Values.fullnameOverride | trunc 63 | trimSuffix "-" }}
{{- else if contains $name .Release.Name }}
{{- .Release.Name | trunc 63 | trimSuffix "-" }}
{{- else }}
{{- printf "%s-%s" .Release.Name $name | trunc 63 | trimSuffix "-" }}
{{- end }}
{{- end }}

{{- define "etcd.selector" -}}
app.kubernetes.io/name: {{ include "etcd.name" . }}
app.kubernetes.io/instance: {{ .Release.Name }}
app.kubernetes.io/component: etcd
{{- end }}

{{- define "etcd.jobLabels" -}}
app.kubernetes.io/instance: {{ .Release.Name }}
app.kubernetes.io/component: leave
{{- end }}

{{/* The `metadata` that all objects share. */}}
{{- define "etcd.metadata" -}}
namespace: {{ .Release.Namespace }}
labels:
  {{- include "etcd.selector" . | nindent 2 }}
  app.kubernetes.io/managed-by: {{ .Release.Service }}
  helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
  {{- with .Values.commonLabels }}{{ toYaml . | nindent 2 }}{{ end }}
{{- end }}

{{- define "etcd.image" -}}
{{- with .Values.image }}
{{- with .registry }}{{ . }}/{{ end }}{{ .repository }}
{{- if .digest }}@{{ .digest }}{{ else }}:{{ .tag }}{{ end }}
{{- end }}
{{- end }}

{{/* The settings that the members' pods share with the pod of the job. */}}
{{- define "etcd.podSettings" -}}
{{- with .Values.image.pullSecrets }}
imagePullSecrets: {{- range . }}{{ dict "name" . | list | toYaml | nindent 2 }}{{ end }}
{{- end }}
{{- if .Values.podSecurityContext.enabled }}
securityContext: {{- omit .Values.podSecurityContext "enabled" | toYaml | nindent 2 }}
{{- end }}
{{- range $key := list "priorityClassName" "nodeSelector" "tolerations" }}
{{- with get $.Values $key }}
{{ dict $key . | toYaml }}
{{- end }}
{{- end }}
{{- end }}

{{/* The same for their containers. */}}
{{- define "etcd.containerSettings" -}}
image: {{ include "etcd.image" . }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{- if .Values.containerSecurityContext.enabled }}
securityContext: {{- omit .Values.containerSecurityContext "enabled" | toYaml | nindent 2 }}
{{- end }}
{{- end }}

{{- define "etcd.serviceAccount" -}}
{{- with .Values.serviceAccount }}
{{- if .create }}{{ default (include "etcd.fullname" $) .name }}{{ else }}{{ default "default" .name }}{{ end }}
{{- end }}
{{- end }}

{{/* The DNS domain of the pods. */}}
{{- define "etcd.domain" -}}
{{ include "etcd.fullname" . }}-headless.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* Whether `lookup` works. A cluster returns even an empty list as an object. */}}
{{- define "etcd.seesCluster" -}}
{{ if lookup "apps/v1" "StatefulSet" .Release.Namespace "" }}yes{{ end }}
{{- end }}

{{/* For the values that the chart chooses by what exists in the cluster. */}}
{{- define "etcd.requireCluster" -}}
{{- if not (include "etcd.seesCluster" .) }}
{{- fail `without access to the cluster, as with "helm template" or Argo CD, the chart cannot choose these two values, so set them:
  auth.peer.secureTransport: for a new release true, with auth.peer.existingSecret; false for a release that has run without TLS between its members
  networkPolicy.allowExternal: false if policies of your own say who may reach the pods, otherwise true` }}
{{- end }}
{{- end }}

{{- define "etcd.initialCluster" -}}
{{- $name := include "etcd.fullname" . }}
{{- $scheme := include "etcd.peerTls" . | fromYaml | include "etcd.scheme" }}
{{- $members := list }}
{{- range $number := until (int .Values.replicaCount) }}
{{- $pod := printf "%s-%d" $name $number }}
{{- $url := printf "%s://%s.%s:%v" $scheme $pod (include "etcd.domain" $) $.Values.containerPorts.peer }}
{{- $members = append $members (printf "%s=%s" $pod $url) }}
{{- end }}
{{- join "," $members }}
{{- end }}

{{/* Without `auto`, only the pods of the first installation may create a new cluster. */}}
{{- define "etcd.initialClusterState" -}}
{{- if not .Values.initialClusterState }}
{{- .Release.IsInstall | ternary "new" "existing" }}
{{- else if ne .Values.podManagementPolicy "Parallel" }}
{{- fail "initialClusterState=auto needs podManagementPolicy=Parallel, because the first pod waits for the others" }}
{{- else if .Values.startFromSnapshot.enabled }}
{{- fail "initialClusterState=auto cannot start from a snapshot; install without auto, then upgrade with auto and startFromSnapshot.enabled=false" }}
{{- else }}
{{- .Values.initialClusterState }}
{{- end }}
{{- end }}

{{/* Even one pod needs `auto`: after an upgrade its state would be `existing`, which never restores. */}}
{{- define "etcd.restoresArchive" -}}
{{- if .Values.archive.restore }}
{{- if not .Values.archive.url }}
{{- fail "archive.restore needs archive.url" }}
{{- else if .Values.startFromSnapshot.enabled }}
{{- fail "archive.restore and startFromSnapshot both fill an empty cluster; choose one" }}
{{- else if not .Values.initialClusterState }}
{{- fail "archive.restore needs initialClusterState=auto, so that one pod restores and the others join it" }}
{{- else }}yes{{ end }}
{{- end }}
{{- end }}

{{- define "etcd.hasPassword" -}}
{{- with .Values.auth.rbac }}{{ if .create }}yes{{ end }}{{ end }}
{{- end }}

{{- define "etcd.passwordSecret" -}}
{{ default (include "etcd.fullname" .) .Values.auth.rbac.existingSecret }}
{{- end }}

{{- define "etcd.passwordKey" -}}
{{ default "etcd-root-password" .Values.auth.rbac.existingSecretPasswordKey }}
{{- end }}

{{- define "etcd.hasJwt" -}}
{{- with .Values.auth.token }}{{ if and .enabled (eq .type "jwt") (include "etcd.hasPassword" $) }}yes{{ end }}{{ end }}
{{- end }}

{{- define "etcd.jwtSecret" -}}
{{ default (printf "%s-jwt-token" (include "etcd.fullname" .)) .Values.auth.token.privateKey.existingSecret }}
{{- end }}

{{/* The server's variables that clients inside a pod need too. `isJob` makes secrets optional. */}}
{{- define "etcd.variables" -}}
- name: ETCD_ON_K8S
  value: "yes"
- name: MY_POD_NAME
  valueFrom:
    fieldRef:
      fieldPath: metadata.name
- name: ETCD_INITIAL_CLUSTER
  value: {{ include "etcd.initialCluster" . | quote }}
- name: ETCD_ADVERTISE_CLIENT_URLS
  value: {{ include "etcd.scheme" .Values.auth.client }}://$(MY_POD_NAME).{{ include "etcd.domain" . }}:{{ .Values.containerPorts.client }}
{{- if include "etcd.hasPassword" . }}
- name: ETCD_ROOT_PASSWORD
  valueFrom:
    secretKeyRef:
      name: {{ include "etcd.passwordSecret" . }}
      key: {{ include "etcd.passwordKey" . }}
      {{- if .isJob }}
      optional: true
      {{- end }}
{{- else }}
- name: ALLOW_NONE_AUTHENTICATION
  value: {{ .Values.auth.rbac.allowNoneAuthentication | ternary "yes" "no" | quote }}
{{- end }}
{{- include "etcd.tlsVariables" (dict "tls" (include "etcd.clientTls" . | fromYaml) "prefix" "ETCD" "directory" "client") }}
{{- end }}
