{{- if .Values.serviceAccount.create }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "etcd.serviceAccount" . }}
  {{- include "etcd.metadata" . | nindent 2 }}
  {{- with merge (dict) .Values.serviceAccount.annotations .Values.commonAnnotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
automountServiceAccountToken: {{ .Values.serviceAccount.automountServiceAccountToken }}
{{- end }}
{{- if and .Values.pdb.create (or (ge (int .Values.replicaCount) 3) .Values.pdb.minAvailable .Values.pdb.maxUnavailable) }}
---
# Draining nodes must leave a majority of the pods running.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "etcd.fullname" . }}
  {{- include "etcd.metadata" . | nindent 2 }}
spec:
  selector:
    matchLabels: {{- include "etcd.selector" . | nindent 6 }}
  {{- if .Values.pdb.maxUnavailable }}
  maxUnavailable: {{ .Values.pdb.maxUnavailable }}
  {{- else }}
  minAvailable: {{ .Values.pdb.minAvailable | default (add1 (div .Values.replicaCount 2)) }}
  {{- end }}
{{- end }}
{{- if and .Values.metrics.enabled .Values.metrics.podMonitor.enabled }}
{{- with .Values.metrics.podMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "etcd.fullname" $ }}
  namespace: {{ default $.Release.Namespace .namespace }}
  labels:
    {{- include "etcd.selector" $ | nindent 4 }}
    {{- with .additionalLabels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  namespaceSelector:
    matchNames: [{{ $.Release.Namespace }}]
  selector:
    matchLabels: {{- include "etcd.selector" $ | nindent 6 }}
  podMetricsEndpoints:
    - port: client
      path: /metrics
      interval: {{ .interval }}
      scrapeTimeout: {{ .scrapeTimeout }}
{{- end }}
{{- end }}
{{- range .Values.extraDeploy }}
---
{{ tpl (kindIs "string" . | ternary . (toYaml .)) $ }}
{{- end }}
