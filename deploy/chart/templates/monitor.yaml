{{- /* The rules and dashboards of deploy/monitoring expect one job for each cluster, named odradek..., and the label `role`. */ -}}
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
    - port: metrics
      interval: {{ .Values.metrics.podMonitor.interval }}
      relabelings:
        - { targetLabel: job, replacement: "odradek/{{ .Release.Namespace }}/{{ .Release.Name }}" }
        - { targetLabel: role, sourceLabels: [__meta_kubernetes_pod_label_app_kubernetes_io_component] }
        - { targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name] }
{{- end }}
