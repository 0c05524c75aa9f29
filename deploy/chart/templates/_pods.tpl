{{/* Parts that several pods share. */}}

{{/* The beginning of a pod's spec: (list $ VALUES). */}}
{{- define "odradek.pod" -}}
{{- $ := first . -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext: {{ toJson $.Values.podSecurityContext }}
{{- with $.Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- range $key, $value := pick (last .) "nodeSelector" "tolerations" "affinity" "priorityClassName" }}
{{- if $value }}
{{ $key }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end -}}

{{/* The labels of a pod: (list $ VALUES ROLE). The user's cannot replace the selector. */}}
{{- define "odradek.podLabels" -}}
{{- merge (include "odradek.selector" . | fromYaml) ((index . 1).podLabels | default dict) | toYaml -}}
{{- end -}}

{{/* The beginning of a container: (list $ VALUES). */}}
{{- define "odradek.container" -}}
{{- $ := first . -}}
image: {{ include "odradek.image" $ | quote }}
imagePullPolicy: {{ $.Values.image.pullPolicy }}
securityContext: {{ toJson $.Values.securityContext }}
resources: {{ toJson ((last .).resources | default dict) }}
terminationMessagePolicy: FallbackToLogsOnError
{{- end -}}

{{/* The variables with which `odradek` finds the cluster: (list $ BROKER_HOST CERTIFICATE). */}}
{{- define "odradek.clientVariables" -}}
{{- $ := first . -}}
- { name: ODRADEK_BOOTSTRAP, value: "{{ index . 1 }}:9091" }
- { name: ODRADEK_ADMIN, value: {{ include "odradek.controllers" $ | quote }} }
{{- if $.Values.security.enabled }}
- { name: ODRADEK_COMMAND_CONFIG, value: /etc/odradek/config/client.properties }
- { name: KAFKA_SSL_KEYSTORE_LOCATION, value: "/etc/odradek/tls/{{ last . }}.pem" }
{{- end }}
{{- end -}}

{{/* The service account as a volume, so that only the container that needs it has the token. */}}
{{- define "odradek.accountVolume" -}}
- name: account
  projected:
    sources:
      - serviceAccountToken: { path: token, expirationSeconds: 3600 }
      - configMap: { name: kube-root-ca.crt, items: [{ key: ca.crt, path: ca.crt }] }
      - downwardAPI: { items: [{ path: namespace, fieldRef: { fieldPath: metadata.namespace } }] }
{{- end -}}
