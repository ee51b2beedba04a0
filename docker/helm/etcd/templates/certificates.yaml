{{- /*
For each port that needs it: a CA, and one certificate that all pods share. The CA's key is dropped, so it
signs nothing else. An upgrade keeps the secret, and generates it again if it or its annotation was deleted.
*/}}
{{- $service := include "etcd.fullname" . }}
{{- $inNamespace := printf "%s.%s" $service .Release.Namespace }}
{{- $pods := printf "*.%s" (include "etcd.domain" .) }}
{{- $names := dict
    "client" (list $pods $service $inNamespace (printf "%s.svc" $inNamespace) (printf "%s.svc.%s" $inNamespace .Values.clusterDomain) "localhost")
    "peer" (list $pods) }}
{{- $days := 3650 }}
{{- range $port, $hosts := $names }}
{{- $tls := include (printf "etcd.%sTls" $port) $ | fromYaml }}
{{- if $tls.isGenerated }}
{{- if not (include "etcd.seesCluster" $) }}
{{- fail (printf "without access to the cluster, as with `helm template` or Argo CD, each run would generate another CA for the %s port; set auth.%s.existingSecret, and not useAutoTLS" $port $port) }}
{{- end }}
{{- $before := lookup "v1" "Secret" $.Release.Namespace $tls.existingSecret }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $tls.existingSecret }}
  {{- include "etcd.metadata" $ | nindent 2 }}
  annotations:
    stele/pods: {{ $pods | quote }}
    {{- if $.Values.persistence.enabled }}
    helm.sh/resource-policy: keep
    {{- end }}
type: Opaque
data:
  {{- /* After a change of clusterDomain, the certificate would not name the pods. */}}
  {{- if eq (dig "metadata" "annotations" "stele/pods" "" $before) $pods }}
  {{- toYaml $before.data | nindent 2 }}
  {{- else }}
  {{- $ca := genCAWithKey (printf "stele %s CA" $port) $days (genPrivateKey "ecdsa") }}
  {{- $certificate := genSignedCertWithKey (printf "stele %s port" $port) nil $hosts $days $ca (genPrivateKey "ecdsa") }}
  ca.crt: {{ b64enc $ca.Cert }}
  cert.pem: {{ b64enc $certificate.Cert }}
  key.pem: {{ b64enc $certificate.Key }}
  {{- end }}
{{- end }}
{{- end }}
