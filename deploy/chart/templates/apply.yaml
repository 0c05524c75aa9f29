{{- /*
The Job `odradek cluster apply`, after each installation and upgrade. A rollback runs none: an older file could shorten a retention.
The reused values of an earlier chart lack `apply`.
*/ -}}
{{- $apply := default dict .Values.apply }}
{{- if $apply.file }}
{{- $name := include "odradek.name" . }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "odradek.metadata" (list . "-apply" "hook") | nindent 2 }}
data:
  cluster.yaml: {{ toJson $apply.file }}
  {{- if .Values.security.enabled }}
  client.properties: {{ include "odradek.clientConfig" . | quote }}
  {{- end }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "odradek.metadata" (list . "-apply" "hook") | nindent 2 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-delete-policy: before-hook-creation
    helm.sh/hook-output-log-policy: hook-failed
spec:
  # A broker may restart during the run. The next attempt continues it.
  backoffLimit: 2
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels:
        {{- include "odradek.podLabels" (list . .Values.hook "hook") | nindent 8 }}
      {{- with .Values.hook.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      {{- include "odradek.pod" (list . .Values.hook) | nindent 6 }}
      restartPolicy: Never
      {{- $wait := list "broker" "wait" (printf "--count=%d" (int .Values.brokers.replicas)) (printf "--timeout=%d" (int .Values.brokers.startupSeconds)) }}
      {{- $run := concat (list "cluster" "apply" "/etc/odradek/config/cluster.yaml" (printf "--timeout=%d" (int .Values.hook.timeoutSeconds))) (default list $apply.flags) }}
      {{- range $key, $words := dict "initContainers" $wait "containers" $run }}
      {{ $key }}:
        - name: {{ index $words 1 }}
          {{- include "odradek.container" (list $ $.Values.hook) | nindent 10 }}
          command: {{ prepend $words "odradek" | toJson }}
          env:
            {{- include "odradek.clientVariables" (list $ (include "odradek.headless" (list $ "broker")) "controller-9000") | nindent 12 }}
          volumeMounts:
            - { name: config, mountPath: /etc/odradek/config, readOnly: true }
            {{- if $.Values.security.enabled }}
            - { name: tls, mountPath: /etc/odradek/tls, readOnly: true }
            {{- end }}
      {{- end }}
      volumes:
        - { name: config, configMap: { name: {{ $name }}-apply } }
        {{- if .Values.security.enabled }}
        - { name: tls, secret: { secretName: {{ quote .Values.security.controllerSecret }} } }
        {{- end }}
{{- end }}
