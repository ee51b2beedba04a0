apiVersion: v1
kind: Service
metadata:
  name: {{ include "etcd.fullname" . }}
  {{- include "etcd.metadata" . | nindent 2 }}
  {{- with merge (dict) .Values.service.annotations .Values.commonAnnotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "etcd.selector" . | nindent 4 }}
  ports:
    - name: client
      port: {{ .Values.service.ports.client }}
      targetPort: client
      {{- with .Values.service.nodePorts.client }}
      nodePort: {{ . }}
      {{- end }}
---
# Gives each pod a DNS name even before it is ready, because members must find each other first.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "etcd.fullname" . }}-headless
  {{- include "etcd.metadata" . | nindent 2 }}
  {{- with merge (dict) .Values.service.headless.annotations .Values.commonAnnotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: ClusterIP
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "etcd.selector" . | nindent 4 }}
  ports:
    - name: client
      port: {{ .Values.containerPorts.client }}
      targetPort: client
    - name: peer
      port: {{ .Values.containerPorts.peer }}
      targetPort: peer
