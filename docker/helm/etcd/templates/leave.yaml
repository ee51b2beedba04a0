{{- /* Removes members before their pods stop, because a stopped member still counts towards the quorum size. */}}
{{- if .Release.IsUpgrade }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "etcd.fullname" . }}-leave
  {{- include "etcd.metadata" . | nindent 2 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 3
  template:
    metadata:
      labels:
        app.kubernetes.io/instance: {{ .Release.Name }}
        app.kubernetes.io/component: leave
    spec:
      restartPolicy: Never
      serviceAccountName: {{ .Values.serviceAccount.create | ternary "default" (include "etcd.serviceAccount" .) }}
      automountServiceAccountToken: false
      {{- if .Values.podSecurityContext.enabled }}
      securityContext: {{- omit .Values.podSecurityContext "enabled" | toYaml | nindent 8 }}
      {{- end }}
      containers:
        - name: leave
          image: {{ include "etcd.image" . }}
          {{- if .Values.containerSecurityContext.enabled }}
          securityContext: {{- omit .Values.containerSecurityContext "enabled" | toYaml | nindent 12 }}
          {{- end }}
          command: [members, leave, {{ include "etcd.fullname" . }}, {{ .Values.replicaCount | quote }}]
          env:
            {{- include "etcd.variables" . | nindent 12 }}
          volumeMounts:
            {{- include "etcd.certificateMounts" . | nindent 12 }}
      volumes:
        {{- include "etcd.certificateVolumes" . | nindent 8 }}
{{- end }}
