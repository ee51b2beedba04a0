{{- /*
Removes members before their pods stop, because a stopped member still counts towards the quorum size.
It also stops a change of the peers' scheme, which would cost the quorum.
With no pod left, all members stay, so that the cluster can start again.

An installation renders the job too: a rollback runs the hooks of the revision that it returns to, and
Argo CD renders every sync as an installation. So the job may run before the release's secrets exist.

`helm template | kubectl apply` keeps the job as an ordinary object, whose pod cannot be changed. So in
an installation, the job's name depends on the values.
*/}}
{{- if gt (int .Values.replicaCount) 0 }}
{{- $job := dict "isJob" true "Values" .Values "Release" .Release "Chart" .Chart }}
{{- $certificates := dict "client" (set (include "etcd.clientTls" . | fromYaml) "isOptional" true) }}
{{- $name := printf "%s-leave" (include "etcd.fullname" .) }}
{{- if not .Release.IsUpgrade }}
{{- $digest := list .Values .Chart.Version .Chart.AppVersion | toJson | sha256sum | trunc 6 }}
{{- $name = printf "%s-%s" ($name | trunc 56 | trimSuffix "-") $digest }}
{{- end }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}
  {{- include "etcd.metadata" . | nindent 2 }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  # The job must not remove members after Helm has given up, which is after five minutes. The script retries.
  backoffLimit: 0
  activeDeadlineSeconds: 240
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels: {{- include "etcd.jobLabels" . | nindent 8 }}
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
            {{- include "etcd.certificateMounts" $certificates | nindent 12 }}
      volumes:
        {{- include "etcd.certificateVolumes" $certificates | nindent 8 }}
{{- end }}
