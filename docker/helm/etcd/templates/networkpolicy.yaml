{{- /*
Opens the peer port only to the members' pods.

A policy cannot close a single port: it closes all, and lists what stays open. Policies also add up. So
the rule for the other ports would undo another policy that restricts them, and the user must choose then.
*/}}
{{- /* The values that `--reuse-values` takes from chart 0.7.0 have no networkPolicy. */}}
{{- $settings := .Values.networkPolicy | default dict }}
{{- if dig "enabled" true $settings }}
{{- $name := printf "%s-peer-port" (include "etcd.fullname" .) }}
{{- $allowsExternal := $settings.allowExternal }}
{{- if not (kindIs "bool" $allowsExternal) }}
{{- include "etcd.requireCluster" . }}
{{- with include "etcd.otherPolicy" (dict "root" . "ownName" $name) }}
{{- fail (printf "%s may restrict who reaches the pods, and the chart's own policy would undo that; set networkPolicy.allowExternal=false to leave the clients to your policies, or to true to open all ports but the peer port to everyone" .) }}
{{- end }}
{{- $allowsExternal = true }}
{{- end }}
{{- $peer := int .Values.containerPorts.peer }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
  {{- include "etcd.metadata" . | nindent 2 }}
  {{- with .Values.commonAnnotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  podSelector:
    matchLabels: {{- include "etcd.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{- include "etcd.selector" . | nindent 14 }}
      ports:
        - port: {{ $peer }}
    # Some network plugins ignore ranges, so the client port is also listed by itself.
    - ports:
        - port: {{ .Values.containerPorts.client }}
      {{- if $allowsExternal }}
        # Sidecars and a metrics listener may use any port.
        - {port: 1, endPort: {{ sub $peer 1 }}}
        - {port: {{ add1 $peer }}, endPort: 65535}
        - protocol: UDP
      {{- else }}
      from:
        - podSelector:
            matchLabels: {{- include "etcd.selector" . | nindent 14 }}
        - podSelector:
            matchLabels: {{- include "etcd.jobLabels" . | nindent 14 }}
      {{- end }}
{{- end }}

{{- /* Names a policy of somebody else that may select the pods. One with only matchExpressions always counts. */}}
{{- define "etcd.otherPolicy" -}}
{{- $labels := merge (include "etcd.selector" .root | fromYaml) .root.Values.podLabels .root.Values.commonLabels }}
{{- $found := "" }}
{{- if toJson .root.Values.extraDeploy | contains "NetworkPolicy" }}
{{- $found = "a policy in extraDeploy" }}
{{- end }}
{{- range (lookup "networking.k8s.io/v1" "NetworkPolicy" .root.Release.Namespace "").items }}
{{- $selects := and (ne .metadata.name $.ownName) (has "Ingress" .spec.policyTypes) }}
{{- range $key, $value := dig "spec" "podSelector" "matchLabels" dict . }}
{{- $namesPod := and (eq $key "statefulset.kubernetes.io/pod-name") (hasPrefix (include "etcd.fullname" $.root) $value) }}
{{- $selects = and $selects (or $namesPod (eq $key "apps.kubernetes.io/pod-index") (eq (get $labels $key | toString) $value)) }}
{{- end }}
{{- if $selects }}
{{- $found = printf "the NetworkPolicy %s" .metadata.name }}
{{- end }}
{{- end }}
{{- $found }}
{{- end }}
