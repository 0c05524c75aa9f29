{{- /* The rules and dashboards of deploy/monitoring expect one job for each cluster, named odradek..., and the label `role`. */ -}}

{{- /* The beginning of an endpoint, up to its first relabelings: (list $ ROLE). The role "" stands for both. */ -}}
{{- define "odradek.scrape" -}}
{{- $ := first . -}}
- port: metrics
  interval: {{ $.Values.metrics.podMonitor.interval }}
  {{- with $.Values.metrics.secret }}
  basicAuth: { username: { name: {{ quote . }}, key: username }, password: { name: {{ quote . }}, key: password } }
  {{- end }}
  {{- with last . }}
  scheme: https
  tlsConfig:
    ca: { secret: { name: {{ get $.Values.security (printf "%sSecret" .) | quote }}, key: ca.pem } }
    serverName: {{ include "odradek.name" $ }}-{{ . }}-0.{{ include "odradek.headless" (list $ .) }}
  {{- end }}
  relabelings:
    {{- with last . }}
    - { action: keep, sourceLabels: [__meta_kubernetes_pod_label_app_kubernetes_io_component], regex: {{ . }} }
    {{- end }}
{{- end -}}

{{- if .Values.metrics.podMonitor.enabled }}
{{- $metadata := include "odradek.metadata" (list . "" "metrics") | fromYaml }}
{{- $_ := merge $metadata.labels .Values.metrics.podMonitor.labels }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- toYaml $metadata | nindent 2 }}
spec:
  selector:
    matchLabels: { app.kubernetes.io/name: odradek, app.kubernetes.io/instance: {{ quote .Release.Name }} }
    matchExpressions: [{ key: app.kubernetes.io/component, operator: In, values: [broker, controller] }]
  podMetricsEndpoints:
    {{- /* The certificates of the two roles have different names, and an endpoint verifies one name. */}}
    {{- range $role := ternary (list "") (list "controller" "broker") (empty (include "odradek.metricsUseTls" .)) }}
    {{- include "odradek.scrape" (list $ $role) | nindent 4 }}
        - { targetLabel: job, replacement: "odradek/{{ $.Release.Namespace }}/{{ $.Release.Name }}" }
        - { targetLabel: role, sourceLabels: [__meta_kubernetes_pod_label_app_kubernetes_io_component] }
        - { targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name] }
    {{- /* Each family of dashboards gets a scrape of its own, because its renamings would break the one above. */}}
    {{- range $.Values.metrics.podMonitor.dashboards }}
    {{- $scrape := first ($.Files.Get (printf "dashboards/%s.yml" .) | fromYaml).scrape_configs }}
    {{- include "odradek.scrape" (list $ $role) | nindent 4 }}
        - { targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name] }
        {{- if eq . "strimzi" }}
        - { targetLabel: job, replacement: {{ quote $scrape.job_name }} }
        - { targetLabel: strimzi_io_cluster, replacement: {{ include "odradek.name" $ | quote }} }
        - { targetLabel: strimzi_io_name, replacement: {{ printf "%s-kafka" (include "odradek.name" $) | quote }} }
        - { targetLabel: kubernetes_pod_name, sourceLabels: [__meta_kubernetes_pod_name] }
        - { targetLabel: container, replacement: kafka }
        {{- else }}
        - { targetLabel: job, sourceLabels: [__meta_kubernetes_pod_label_app_kubernetes_io_component], replacement: "kafka-${1}" }
        - { targetLabel: env, replacement: "{{ $.Release.Namespace }}/{{ $.Release.Name }}" }
        {{- end }}
      metricRelabelings:
        {{- toYaml $scrape.metric_relabel_configs | replace "source_labels" "sourceLabels" | replace "target_label" "targetLabel" | nindent 8 }}
    {{- end }}
    {{- end }}
{{- end }}
