{{- /*
The Job `odradek pod check`, before each upgrade and rollback. It reads the present state from Kubernetes, because a rollback
renders no template. Its account and its plan are hooks too: they describe the coming revision, and are deleted afterwards.
*/ -}}
{{- $name := include "odradek.name" . }}
{{- $plan := dict "version" 1 "clusterId" (include "odradek.clusterId" .) "record" (printf "%s-fixed" $name) "fixed" (include "odradek.fixed" . | fromJson) }}
{{- $claims := list }}
{{- range $role := list "controller" "broker" }}
{{- $values := get $.Values (printf "%ss" $role) }}
{{- $_ := set $plan (printf "%ss" $role) (dict "name" (printf "%s-%s" $name $role) "replicas" (int $values.replicas) "size" $values.storage.size) }}
{{- range until (int $values.replicas) }}{{ $claims = append $claims (printf "data-%s-%s-%d" $name $role .) }}{{ end }}
{{- end }}
{{- $annotations := dict "helm.sh/hook" "pre-upgrade,pre-rollback" "helm.sh/hook-weight" "-1" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
{{- $metadata := printf "%s\nannotations: %s" (include "odradek.metadata" (list . "-check" "hook")) (toJson $annotations) }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- $metadata | nindent 2 }}
data:
  plan.json: {{ toJson $plan | squote }}
  {{- if .Values.security.enabled }}
  client.properties: {{ include "odradek.clientConfig" . | quote }}
  {{- end }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- $metadata | nindent 2 }}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- $metadata | nindent 2 }}
rules:
  - { apiGroups: [""], resources: [configmaps], verbs: [get], resourceNames: [{{ $name }}-fixed] }
  - { apiGroups: [apps], resources: [statefulsets], verbs: [get, delete], resourceNames: [{{ $name }}-controller, {{ $name }}-broker] }
  - { apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get, patch], resourceNames: {{ toJson $claims }} }
  - { apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get], resourceNames: [data-{{ $name }}-broker-{{ int .Values.brokers.replicas }}] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- $metadata | nindent 2 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-check }
subjects: [{ kind: ServiceAccount, name: {{ $name }}-check, namespace: {{ quote .Release.Namespace }} }]
{{- range $event := list "upgrade" "rollback" }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "odradek.metadata" (list $ (printf "-check-%s" $event) "hook") | nindent 2 }}
  annotations:
    helm.sh/hook: pre-{{ $event }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  # A refusal stays readable for a day.
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels:
        {{- include "odradek.podLabels" (list $ $.Values.hook "hook") | nindent 8 }}
      {{- with $.Values.hook.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      {{- include "odradek.pod" (list $ $.Values.hook) | nindent 6 }}
      restartPolicy: Never
      serviceAccountName: {{ $name }}-check
      containers:
        - name: check
          {{- include "odradek.container" (list $ $.Values.hook) | nindent 10 }}
          command: [odradek, pod, check, --plan=/etc/odradek/config/plan.json, --timeout={{ int $.Values.hook.timeoutSeconds }}{{ if eq $event "rollback" }}, --rollback{{ end }}]
          env:
            {{- include "odradek.clientVariables" (list $ (include "odradek.headless" (list $ "broker")) "controller-9000") | nindent 12 }}
          volumeMounts:
            - { name: config, mountPath: /etc/odradek/config, readOnly: true }
            - { name: account, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true }
            {{- if $.Values.security.enabled }}
            - { name: tls, mountPath: /etc/odradek/tls, readOnly: true }
            {{- end }}
      volumes:
        - { name: config, configMap: { name: {{ $name }}-check } }
        {{- include "odradek.accountVolume" $ | nindent 8 }}
        {{- if $.Values.security.enabled }}
        - { name: tls, secret: { secretName: {{ quote $.Values.security.controllerSecret }} } }
        {{- end }}
{{- end }}
