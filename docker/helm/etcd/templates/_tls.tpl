{{/*
The TLS of the client port and of the peer port. `etcd.clientTls` and `etcd.peerTls` give a port's settings:
auth.client or auth.peer, completed by what the chart chooses or generates.
*/}}

{{/* auth.client, as YAML. The pods share one certificate even with useAutoTLS, so that scripts can verify it. */}}
{{- define "etcd.clientTls" -}}
{{- $tls := deepCopy .Values.auth.client }}
{{- if and (or $tls.enableAuthentication $tls.caFilename) (not (include "etcd.hasFiles" $tls)) }}
{{- fail "auth.client.enableAuthentication and caFilename need a CA that signs the clients' certificates; set auth.client.secureTransport=true and auth.client.existingSecret, without useAutoTLS, or remove those two values" }}
{{- end }}
{{- if and $tls.secureTransport $tls.useAutoTLS }}
{{- $tls = include "etcd.generatedTls" (printf "%s-client-tls" (include "etcd.fullname" .)) | fromYaml }}
{{- end }}
{{- toYaml $tls }}
{{- end }}

{{/* auth.peer, as YAML. */}}
{{- define "etcd.peerTls" -}}
{{- $tls := deepCopy .Values.auth.peer }}
{{- if not (kindIs "bool" $tls.secureTransport) }}
{{- $_ := set $tls "secureTransport" (eq (include "etcd.chosenPeerScheme" .) "https") }}
{{- end }}
{{- if and $tls.secureTransport (not $tls.useAutoTLS) (not $tls.existingSecret) }}
{{- $tls = include "etcd.generatedTls" (include "etcd.peerSecret" .) | fromYaml }}
{{- $_ := set $tls "enableAuthentication" true }}
{{- end }}
{{- toYaml $tls }}
{{- end }}

{{- define "etcd.peerSecret" -}}
{{ include "etcd.fullname" . }}-peer-tls
{{- end }}

{{/* The settings for a secret of certificates.yaml. The argument is its name. */}}
{{- define "etcd.generatedTls" -}}
secureTransport: true
isGenerated: true
existingSecret: {{ . }}
certFilename: cert.pem
certKeyFilename: key.pem
{{- end }}

{{/*
A new release gets TLS, and an existing one keeps its scheme. The members' data has their peer URLs, so
with another scheme they would not reach each other.
*/}}
{{- define "etcd.chosenPeerScheme" -}}
{{- include "etcd.requireCluster" . }}
{{- $name := include "etcd.fullname" . }}
{{- $scheme := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | include "etcd.peerSchemeOf" }}
{{- /* The generated secret outlasts an uninstall, and shows that the kept volumes have TLS. */}}
{{- if not (or $scheme (lookup "v1" "Secret" .Release.Namespace (include "etcd.peerSecret" .))) }}
{{- range (lookup "v1" "PersistentVolumeClaim" .Release.Namespace "").items }}
{{- if regexMatch (printf "^data-%s-[0-9]+$" (regexQuoteMeta $name)) .metadata.name }}
{{- fail (printf "the claim %s exists already, and the chart cannot tell whether its member uses TLS for peers; set auth.peer.secureTransport=false if it has run without, as was the default of chart 0.7.0 and of Bitnami's chart, or to true if it has run with TLS or is empty" .metadata.name) }}
{{- end }}
{{- end }}
{{- end }}
{{- $scheme | default "https" }}
{{- end }}

{{/* Refuses a rolling update to another scheme. The job checks that too, but only if it can log in. */}}
{{- define "etcd.requireSamePeerScheme" -}}
{{- $pods := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "etcd.fullname" .) }}
{{- $before := include "etcd.peerSchemeOf" $pods }}
{{- $after := include "etcd.peerTls" . | fromYaml | include "etcd.scheme" }}
{{- if and $before (ne $before $after) (gt (int $pods.spec.replicas) 0) (gt (int .Values.replicaCount) 0) }}
{{- fail (printf "the members use %s between them, and a rolling update to %s would cost the quorum; set auth.peer.secureTransport=%t, or change the scheme as in docs/operate/helm-security.md" $before $after (eq $before "https")) }}
{{- end }}
{{- end }}

{{/* The scheme of the peer URLs in a StatefulSet, which may be Bitnami's. Empty if there is none. */}}
{{- define "etcd.peerSchemeOf" -}}
{{- $scheme := "" }}
{{- range dig "spec" "template" "spec" "containers" list . }}
{{- range .env }}
{{- if eq .name "ETCD_INITIAL_ADVERTISE_PEER_URLS" }}
{{- $scheme = $scheme | default (regexFind "^https?" (toString .value)) }}
{{- end }}
{{- end }}
{{- end }}
{{- $scheme }}
{{- end }}

{{/* The URL scheme for a port's settings. */}}
{{- define "etcd.scheme" -}}
{{ if .secureTransport }}https{{ else }}http{{ end }}
{{- end }}

{{/* Whether a port's settings need certificate files. */}}
{{- define "etcd.hasFiles" -}}
{{ if and .secureTransport (not .useAutoTLS) }}yes{{ end }}
{{- end }}

{{/* Whether they also make the server require the caller's certificate. */}}
{{- define "etcd.verifiesCallers" -}}
{{ if and (include "etcd.hasFiles" .) (or .enableAuthentication .caFilename) }}yes{{ end }}
{{- end }}

{{/* Arguments: a port's settings `tls`, the variables' `prefix`, the files' `directory`. */}}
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
{{- if include "etcd.verifiesCallers" . }}
- name: {{ $.prefix }}_TRUSTED_CA_FILE
  value: {{ $files }}/{{ default "ca.crt" .caFilename }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/* The argument of these two maps `client` or `peer` to that port's settings. */}}
{{- define "etcd.certificateMounts" -}}
{{- range $directory, $tls := . }}
{{- if include "etcd.hasFiles" $tls }}
- name: {{ $directory }}-certificates
  mountPath: /opt/etcd/certs/{{ $directory }}
  readOnly: true
{{- end }}
{{- end }}
{{- end }}

{{- define "etcd.certificateVolumes" -}}
{{- range $directory, $tls := . }}
{{- if include "etcd.hasFiles" $tls }}
- name: {{ $directory }}-certificates
  secret:
    secretName: {{ required (printf "auth.%s.secureTransport needs auth.%s.existingSecret or useAutoTLS" $directory $directory) $tls.existingSecret }}
    defaultMode: 0440
    {{- if $tls.isOptional }}
    optional: true
    {{- end }}
{{- end }}
{{- end }}
{{- end }}
