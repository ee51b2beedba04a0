{{- /*
Removes members before their pods stop, because a stopped member still counts towards the quorum size.
With no pod left, all members stay, so that the cluster can start again.

An installation renders the job too: a rollback runs the hooks of the revision that it returns to, and
Argo CD renders every sync as an installation. So the job may run before the release's secrets exist.
*/}}
{{- if gt (int .Values.replicaCount) 0 }}
{{- $job := dict "isJob" true "Values" .Values "Release" .Release "Chart" .Chart }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "etcd.fullname" . }}-leave
  {{- include "etcd.metadata" . | nindent 2 }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  # The script retries. Further pods could outlast Helm's timeout, and remove members after Helm has given up.
  backoffLimit: 0
  template:
    metadata:
      labels:
        app.kubernetes.io/instance: {{ .Release.Name }}
        app.kubernetes.io/component: leave
    spec:
      restartPolicy: Never
      serviceAccountName: {{ .Values.serviceAccount.create | ternary "default" (include "etcd.serviceAccount" .) }}
      automountServiceAccountToken: false
      {{- include "etcd.podSettings" . | nindent 6 }}
      {{- with (.Values.affinity | default dict).nodeAffinity }}
      affinity:
        nodeAffinity: {{- toYaml . | nindent 10 }}
      {{- end }}
      containers:
        - name: leave
          {{- include "etcd.containerSettings" . | nindent 10 }}
          command: [members, leave, {{ include "etcd.fullname" . }}, {{ .Values.replicaCount | quote }}]
          env:
            {{- include "etcd.variables" $job | nindent 12 }}
          volumeMounts:
            {{- include "etcd.certificateMounts" . | nindent 12 }}
      volumes:
        {{- include "etcd.certificateVolumes" $job | nindent 8 }}
{{- end }}
