{{- /* The hook compares each coming revision with this record. */ -}}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "odradek.metadata" (list . "-fixed" "controller") | nindent 2 }}
data:
  {{- include "odradek.fixed" . | fromJson | toYaml | nindent 2 }}
{{- range $role := list "controller" "broker" }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "odradek.metadata" (list $ (printf "-%s" $role) $role) | nindent 2 }}
{{- $files := dict "server.properties" (include "odradek.config" (list $ $role)) }}
{{- if $.Values.security.enabled }}{{ $_ := set $files "client.properties" (include "odradek.clientConfig" $) }}{{ end }}
data:
  {{- toYaml $files | nindent 2 }}
{{- end }}
