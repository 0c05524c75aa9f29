{{- /*
Closes the ports that are meant for nodes to the pods of other releases. A policy denies what it does not list, so it lists the other
ports too. Brokers get one only if their port for nodes asks less than their port for clients. The reused values of an earlier chart
lack `networkPolicy`.
*/ -}}
{{- $policy := default dict .Values.networkPolicy }}
{{- $release := dict "podSelector" (dict "matchLabels" (omit (include "odradek.selector" (list . "") | fromYaml) "app.kubernetes.io/component")) }}
{{- $roles := ternary (list "controller" "broker") (list "controller") (not (empty (include "odradek.securesOnlyClients" .))) }}
{{- if dig "enabled" true $policy }}
{{- range $role := $roles }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "odradek.metadata" (list $ (printf "-%s" $role) $role) | nindent 2 }}
spec:
  podSelector: { matchLabels: {{ include "odradek.selector" (list $ $role) | fromYaml | toJson }} }
  policyTypes: [Ingress]
  ingress:
    - from: {{ prepend (default list $policy.peers) $release | toJson }}
      ports: [{ port: {{ ternary 9091 9093 (eq $role "broker") }} }]
    - ports: [{{ if eq $role "broker" }}{ port: 8081 }, { port: 9092 }, { port: 9094 }, {{ end }}{ port: 9404 }]
{{- end }}
{{- end }}
