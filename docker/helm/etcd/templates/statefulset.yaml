{{- $name := include "etcd.fullname" . }}
{{- $peer := include "etcd.peerTls" . | fromYaml }}
{{- include "etcd.requireSamePeerScheme" . }}
{{- $certificates := dict "client" (include "etcd.clientTls" . | fromYaml) "peer" $peer }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  {{- include "etcd.metadata" . | nindent 2 }}
  {{- with .Values.commonAnnotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  replicas: {{ .Values.replicaCount }}
  serviceName: {{ $name }}-headless
  podManagementPolicy: {{ .Values.podManagementPolicy }}
  updateStrategy: {{- toYaml .Values.updateStrategy | nindent 4 }}
  selector:
    matchLabels: {{- include "etcd.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "etcd.selector" . | nindent 8 }}
        {{- with merge (dict) .Values.podLabels .Values.commonLabels }}{{ toYaml . | nindent 8 }}{{ end }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      serviceAccountName: {{ include "etcd.serviceAccount" . }}
      automountServiceAccountToken: {{ .Values.serviceAccount.automountServiceAccountToken }}
      {{- /* A Service named etcd adds ETCD_ variables, which cause warnings. Only a user's own settings can need them. */}}
      {{- if not (or .Values.sidecars .Values.initContainers .Values.command .Values.args (toJson .Values.extraEnvVars | contains "$(")) }}
      enableServiceLinks: false
      {{- end }}
      {{- include "etcd.podSettings" . | nindent 6 }}
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      {{- if .Values.affinity }}
      affinity: {{- toYaml .Values.affinity | nindent 8 }}
      {{- else if .Values.podAntiAffinityPreset }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.podAntiAffinityPreset "hard" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "etcd.selector" . | nindent 18 }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 1
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "etcd.selector" . | nindent 20 }}
          {{- end }}
      {{- end }}
      {{- range $key := list "topologySpreadConstraints" "initContainers" }}
      {{- with get $.Values $key }}
      {{ $key }}: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- end }}
      containers:
        - name: etcd
          {{- include "etcd.containerSettings" . | nindent 10 }}
          {{- with .Values.command }}
          command: {{- toYaml . | nindent 12 }}
          {{- end }}
          {{- with .Values.args }}
          args: {{- toYaml . | nindent 12 }}
          {{- end }}
          env:
            {{- include "etcd.variables" . | nindent 12 }}
            {{- include "etcd.tlsVariables" (dict "tls" $peer "prefix" "ETCD_PEER" "directory" "peer") | nindent 12 }}
            {{- if $peer.isGenerated }}
            {{- /* The CA has signed nothing else. The check of the caller's address would need reverse DNS. */}}
            - name: ETCD_PEER_SKIP_CLIENT_SAN_VERIFICATION
              value: "true"
            {{- else if and (include "etcd.verifiesCallers" $peer) (not (list .Values.extraEnvVars .Values.args | toJson | regexMatch "(?i)peer.cert.allowed")) }}
            {{- /* A user's CA may sign for clients too. All pods share the certificate, so it names each of them. */}}
            - name: ETCD_PEER_CERT_ALLOWED_HOSTNAME
              value: $(MY_POD_NAME).{{ include "etcd.domain" . }}
            {{- end }}
            - name: ETCD_NAME
              value: $(MY_POD_NAME)
            - name: ETCD_DATA_DIR
              value: /bitnami/etcd/data
            - name: ETCD_LISTEN_CLIENT_URLS
              value: {{ include "etcd.scheme" .Values.auth.client }}://0.0.0.0:{{ .Values.containerPorts.client }}
            - name: ETCD_LISTEN_PEER_URLS
              value: {{ include "etcd.scheme" $peer }}://0.0.0.0:{{ .Values.containerPorts.peer }}
            - name: ETCD_INITIAL_ADVERTISE_PEER_URLS
              value: {{ include "etcd.scheme" $peer }}://$(MY_POD_NAME).{{ include "etcd.domain" . }}:{{ .Values.containerPorts.peer }}
            - name: ETCD_INITIAL_CLUSTER_TOKEN
              value: {{ .Values.initialClusterToken }}
            - name: ETCD_INITIAL_CLUSTER_STATE
              value: {{ include "etcd.initialClusterState" . }}
            - name: ETCD_LOG_LEVEL
              value: {{ .Values.logLevel }}
            {{- with .Values.autoCompactionMode }}
            - name: ETCD_AUTO_COMPACTION_MODE
              value: {{ . }}
            {{- end }}
            {{- with .Values.autoCompactionRetention }}
            - name: ETCD_AUTO_COMPACTION_RETENTION
              value: {{ . | quote }}
            {{- end }}
            {{- if include "etcd.hasJwt" . }}
            - name: ETCD_AUTH_TOKEN
              value: jwt,priv-key=/opt/etcd/certs/token/{{ .Values.auth.token.privateKey.filename }},sign-method={{ .Values.auth.token.signMethod }},ttl={{ .Values.auth.token.ttl }}
            {{- end }}
            {{- if .Values.startFromSnapshot.enabled }}
            - name: ETCD_START_FROM_SNAPSHOT
              value: "yes"
            - name: ETCD_INIT_SNAPSHOTS_DIR
              value: /init-snapshot
            - name: ETCD_INIT_SNAPSHOT_FILENAME
              value: {{ required "startFromSnapshot needs a snapshotFilename" .Values.startFromSnapshot.snapshotFilename }}
            {{- end }}
            {{- with .Values.archive.url }}
            - name: ETCD_STELE_ARCHIVE
              value: {{ . | quote }}
            - name: ETCD_STELE_ARCHIVE_RETENTION
              value: {{ $.Values.archive.retention | quote }}
            {{- end }}
            {{- if include "etcd.restoresArchive" . }}
            - name: ETCD_STELE_ARCHIVE_RESTORE
              value: "true"
            {{- end }}
            {{- if .Values.archive.keySecret }}
            - name: ETCD_STELE_ARCHIVE_KEY_FILE
              value: /opt/etcd/archive/key
            {{- end }}
            {{- with .Values.extraEnvVars }}{{ toYaml . | nindent 12 }}{{ end }}
          {{- if or .Values.extraEnvVarsCM .Values.extraEnvVarsSecret .Values.archive.credentialsSecret }}
          envFrom:
            {{- with .Values.archive.credentialsSecret }}
            - secretRef:
                name: {{ . }}
            {{- end }}
            {{- with .Values.extraEnvVarsCM }}
            - configMapRef:
                name: {{ . }}
            {{- end }}
            {{- with .Values.extraEnvVarsSecret }}
            - secretRef:
                name: {{ . }}
            {{- end }}
          {{- end }}
          ports:
            - name: client
              containerPort: {{ .Values.containerPorts.client }}
            - name: peer
              containerPort: {{ .Values.containerPorts.peer }}
          {{- range $key := list "livenessProbe" "readinessProbe" "startupProbe" }}
          {{- $probe := get $.Values $key }}
          {{- /* Earlier charts had 0 in values.yaml, beside successThreshold. Copies of it and `--reuse-values` keep both. */}}
          {{- $isOldDefault := and (not $probe.initialDelaySeconds) (hasKey $probe "successThreshold") }}
          {{- $isUnset := or (kindIs "invalid" $probe.initialDelaySeconds) $isOldDefault }}
          {{- if and (eq $key "readinessProbe") (gt (int $.Values.replicaCount) 1) $isUnset }}
          {{- $probe = set (deepCopy $probe) "initialDelaySeconds" 30 }}
          {{- end }}
          {{- if $probe.enabled }}
          {{ $key }}:
            exec:
              {{- if eq $key "readinessProbe" }}
              command: [healthcheck, {{ $.Values.containerPorts.client | quote }}]
              {{- else }}
              # Check only that the client port listens (state 0A). A restart does not help a member
              # that waits for its peers or fetches a store. Such a member accepts no connection
              # yet, so tcpSocket would fail once the port's backlog is full.
              command: [grep, -qs, {{ printf ":%04X 0*:0000 0A" (int $.Values.containerPorts.client) | quote }}, /proc/net/tcp, /proc/net/tcp6]
              {{- end }}
            {{- omit $probe "enabled" | toYaml | nindent 12 }}
          {{- end }}
          {{- end }}
          {{- with .Values.resources }}
          resources: {{- toYaml . | nindent 12 }}
          {{- end }}
          volumeMounts:
            - name: data
              mountPath: /bitnami/etcd
            - name: tmp
              mountPath: /tmp
            {{- include "etcd.certificateMounts" $certificates | nindent 12 }}
            {{- if include "etcd.hasJwt" . }}
            - name: token
              mountPath: /opt/etcd/certs/token
              readOnly: true
            {{- end }}
            {{- if .Values.startFromSnapshot.enabled }}
            - name: snapshot
              mountPath: /init-snapshot
              readOnly: true
            {{- end }}
            {{- if .Values.archive.keySecret }}
            - name: archive-key
              mountPath: /opt/etcd/archive
              readOnly: true
            {{- end }}
            {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
        {{- with .Values.sidecars }}{{ toYaml . | nindent 8 }}{{ end }}
      volumes:
        - name: tmp
          emptyDir: {}
        {{- include "etcd.certificateVolumes" $certificates | nindent 8 }}
        {{- if include "etcd.hasJwt" . }}
        - name: token
          secret:
            secretName: {{ include "etcd.jwtSecret" . }}
            defaultMode: 0440
        {{- end }}
        {{- if .Values.startFromSnapshot.enabled }}
        - name: snapshot
          persistentVolumeClaim:
            claimName: {{ required "startFromSnapshot needs an existingClaim" .Values.startFromSnapshot.existingClaim }}
            readOnly: true
        {{- end }}
        {{- with .Values.archive.keySecret }}
        - name: archive-key
          secret:
            secretName: {{ . }}
            defaultMode: 0440
        {{- end }}
        {{- if not .Values.persistence.enabled }}
        - name: data
          emptyDir: {}
        {{- end }}
        {{- with .Values.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
  {{- with .Values.persistence }}
  {{- if .enabled }}
  {{- $policy := $.Values.persistentVolumeClaimRetentionPolicy }}
  {{- if $policy.enabled }}
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: {{ $policy.whenDeleted | default "Retain" }}
    {{- /* replicaCount=0 stops the cluster, and removes no member. */}}
    whenScaled: {{ and $policy.honorWhenScaled (gt (int $.Values.replicaCount) 0) $policy.whenScaled | default "Retain" }}
  {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
        {{- with .annotations }}
        annotations: {{- toYaml . | nindent 10 }}
        {{- end }}
        {{- with .labels }}
        labels: {{- toYaml . | nindent 10 }}
        {{- end }}
      spec:
        accessModes: {{- toYaml .accessModes | nindent 10 }}
        {{- if .storageClass }}
        storageClassName: {{ eq .storageClass "-" | ternary "" .storageClass | quote }}
        {{- end }}
        resources:
          requests:
            storage: {{ .size }}
        {{- with .selector }}
        selector: {{- toYaml . | nindent 10 }}
        {{- end }}
  {{- end }}
  {{- end }}
