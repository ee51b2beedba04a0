{{- /* Generated secrets are kept when the release is upgraded. */}}
{{- if and (include "etcd.hasPassword" .) (not .Values.auth.rbac.existingSecret) }}
{{- $name := include "etcd.fullname" . }}
{{- $key := include "etcd.passwordKey" . }}
{{- $before := (lookup "v1" "Secret" .Release.Namespace $name).data | default dict }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  {{- include "etcd.metadata" . | nindent 2 }}
  {{- if and .Values.persistence.enabled (not .Values.auth.rbac.rootPassword) }}
  annotations:
    # The volumes outlast an uninstall, and their data accepts only this password.
    helm.sh/resource-policy: keep
  {{- end }}
type: Opaque
data:
  {{- if .Values.auth.rbac.rootPassword }}
  {{ $key }}: {{ .Values.auth.rbac.rootPassword | b64enc | quote }}
  {{- else }}
  {{ $key }}: {{ get $before $key | default (randAlphaNum 20 | b64enc) | quote }}
  {{- end }}
{{- end }}
{{- if and (include "etcd.hasJwt" .) (not .Values.auth.token.privateKey.existingSecret) }}
{{- $name := include "etcd.jwtSecret" . }}
{{- $key := .Values.auth.token.privateKey.filename }}
{{- $before := (lookup "v1" "Secret" .Release.Namespace $name).data | default dict }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  {{- include "etcd.metadata" . | nindent 2 }}
type: Opaque
data:
  {{ $key }}: {{ or (get $before $key) (genPrivateKey "rsa" | b64enc) | quote }}
{{- end }}
