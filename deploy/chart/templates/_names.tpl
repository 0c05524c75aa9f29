{{/* Names, labels and addresses. A template with the argument (list $ ROLE) takes "broker", "controller", "console" or "hook". */}}

{{- define "odradek.name" -}}
{{- .Values.fullnameOverride | default (ternary .Release.Name (printf "%s-odradek" .Release.Name) (contains "odradek" .Release.Name)) -}}
{{- end -}}

{{/* The same in every revision and under `helm template`. Base64 of hexadecimal digits contains neither + nor /. */}}
{{- define "odradek.clusterId" -}}
{{- .Values.clusterId | default (printf "%s/%s" .Release.Namespace .Release.Name | sha256sum | trunc 16 | b64enc | trimSuffix "==") -}}
{{- end -}}

{{- define "odradek.image" -}}
{{- with .Values.image -}}
{{- .repository }}{{ if .digest }}@{{ .digest }}{{ else }}:{{ .tag | default $.Chart.AppVersion }}{{ end -}}
{{- end -}}
{{- end -}}

{{- define "odradek.selector" -}}
app.kubernetes.io/name: odradek
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end -}}

{{/* The name, namespace and labels of an object: (list $ SUFFIX ROLE). */}}
{{- define "odradek.metadata" -}}
{{- $ := first . -}}
name: {{ printf "%s%s" (include "odradek.name" $) (index . 1) | quote }}
namespace: {{ $.Release.Namespace | quote }}
labels:
  {{- include "odradek.selector" . | nindent 2 }}
  app.kubernetes.io/version: {{ $.Chart.AppVersion | replace "+" "_" | quote }}
  app.kubernetes.io/managed-by: {{ $.Release.Service }}
{{- end -}}

{{- define "odradek.domain" -}}
{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{/* The name of a role's headless service. */}}
{{- define "odradek.headless" -}}
{{ include "odradek.name" (first .) }}-{{ last . }}.{{ include "odradek.domain" (first .) }}
{{- end -}}

{{- define "odradek.bootstrap" -}}
{{ include "odradek.name" . }}.{{ include "odradek.domain" . }}:9092
{{- end -}}

{{/* The URL of the schema registry, or nothing. The reused values of an earlier chart lack `registry`. */}}
{{- define "odradek.registry" -}}
{{- if (default dict .Values.registry).enabled -}}
http{{ if hasSuffix "SSL" (include "odradek.protocol" (list . .Values.clients)) }}s{{ end }}://{{ include "odradek.name" . }}.{{ include "odradek.domain" . }}:8081
{{- end -}}
{{- end -}}

{{- define "odradek.voters" -}}
{{- range $ordinal := until (int .Values.controllers.replicas) -}}
{{ if $ordinal }},{{ end }}{{ add 9000 $ordinal }}@{{ include "odradek.name" $ }}-controller-{{ $ordinal }}.{{ include "odradek.headless" (list $ "controller") }}:9093
{{- end -}}
{{- end -}}

{{- define "odradek.controllers" -}}
{{ regexReplaceAll "[0-9]+@" (include "odradek.voters" .) "" }}
{{- end -}}

{{/* The protocol of a listener for clients: (list $ VALUES). */}}
{{- define "odradek.protocol" -}}
{{ (last .).protocol | default (ternary "PLAINTEXT" "SASL_SSL" (not (first .).Values.security.enabled)) }}
{{- end -}}

{{/* The values that a cluster keeps for life, as JSON. */}}
{{- define "odradek.fixed" -}}
{{- dict
  "clusterId" (include "odradek.clusterId" .)
  "clusterDomain" .Values.clusterDomain
  "controllers.replicas" (toString (int .Values.controllers.replicas))
  "controllers.storage.className" .Values.controllers.storage.className
  "brokers.storage.className" .Values.brokers.storage.className
  "security.enabled" (toString (default false .Values.security.enabled))
  | toJson -}}
{{- end -}}
