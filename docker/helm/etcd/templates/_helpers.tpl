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

{{/* The URL scheme for auth.client or auth.peer. */}}
{{- define "etcd.scheme" -}}
{{ if .secureTransport }}https{{ else }}http{{ end }}
{{- end }}

{{- define "etcd.initialCluster" -}}
{{- $name := include "etcd.fullname" . }}
{{- $members := list }}
{{- range $number := until (int .Values.replicaCount) }}
{{- $pod := printf "%s-%d" $name $number }}
{{- $url := printf "%s://%s.%s:%v" (include "etcd.scheme" $.Values.auth.peer) $pod (include "etcd.domain" $) $.Values.containerPorts.peer }}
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
{{- include "etcd.tlsVariables" (dict "tls" .Values.auth.client "prefix" "ETCD" "directory" "client") }}
{{- end }}

{{/* Arguments: `tls` (auth.client or auth.peer), the variables' `prefix`, the files' `directory`. */}}
{{- define "etcd.tlsVariables" -}}
{{- with .tls }}
{{- $files := printf "/opt/etcd/certs/%s" $.directory }}
{{- if and .secureTransport .useAutoTLS }}
- name: {{ $.prefix }}_AUTO_TLS
  value: "true"
{{- else if .secureTransport }}
- name: {{ $.prefix }}_CERT_FILE
  value: {{ $files }}/{{ .certFilename }}
- name: {{ $.prefix }}_KEY_FILE
  value: {{ $files }}/{{ .certKeyFilename }}
{{- if .enableAuthentication }}
- name: {{ $.prefix }}_CLIENT_CERT_AUTH
  value: "true"
{{- end }}
{{- if or .enableAuthentication .caFilename }}
- name: {{ $.prefix }}_TRUSTED_CA_FILE
  value: {{ $files }}/{{ default "ca.crt" .caFilename }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/* Whether auth.client or auth.peer needs certificate files. */}}
{{- define "etcd.hasFiles" -}}
{{ if and .secureTransport (not .useAutoTLS) }}yes{{ end }}
{{- end }}

{{- define "etcd.certificateMounts" -}}
{{- range $directory, $tls := pick .Values.auth "client" "peer" }}
{{- if include "etcd.hasFiles" $tls }}
- name: {{ $directory }}-certificates
  mountPath: /opt/etcd/certs/{{ $directory }}
  readOnly: true
{{- end }}
{{- end }}
{{- end }}

{{- define "etcd.certificateVolumes" -}}
{{- range $directory, $tls := pick .Values.auth "client" "peer" }}
{{- if include "etcd.hasFiles" $tls }}
- name: {{ $directory }}-certificates
  secret:
    secretName: {{ required (printf "auth.%s.secureTransport needs auth.%s.existingSecret or useAutoTLS" $directory $directory) $tls.existingSecret }}
    defaultMode: 0440
    {{- if $.isJob }}
    optional: true
    {{- end }}
{{- end }}
{{- end }}
{{- end }}
