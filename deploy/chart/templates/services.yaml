{{- /* The services for clients. Those for the first contact lead only to ready brokers. */ -}}
{{- $selector := include "odradek.selector" (list . "broker") | fromYaml }}
apiVersion: v1
kind: Service
metadata:
  {{- include "odradek.metadata" (list . "" "broker") | nindent 2 }}
spec:
  selector: {{ toJson $selector }}
  ports:
    - { name: tcp-clients, port: 9092 }
    {{- if include "odradek.registry" . }}
    - { name: tcp-registry, port: 8081 }
    {{- end }}
{{- $external := .Values.external }}
{{- if $external.type }}
{{- range $offset, $id := prepend (until (int .Values.brokers.replicas) | toStrings) "bootstrap" }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "odradek.metadata" (list $ (printf "-external-%s" $id) "broker") | nindent 2 }}
  {{- with $external.annotations }}
  annotations: {{ toJson . | replace "{id}" $id }}
  {{- end }}
spec:
  type: {{ $external.type }}
  externalTrafficPolicy: {{ $external.trafficPolicy }}
  {{- with $external.loadBalancerClass }}
  loadBalancerClass: {{ quote . }}
  {{- end }}
  {{- with $external.sourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  {{- if $offset }}
  # A broker leads partitions before it is ready, and until it has handed them over.
  publishNotReadyAddresses: true
  selector: {{ merge (dict "apps.kubernetes.io/pod-index" $id) $selector | toJson }}
  {{- else }}
  selector: {{ toJson $selector }}
  {{- end }}
  ports:
    - name: tcp-external
      port: {{ int $external.port }}
      targetPort: external
      {{- if $external.firstNodePort }}
      nodePort: {{ add $external.firstNodePort $offset }}
      {{- end }}
{{- end }}
{{- end }}
