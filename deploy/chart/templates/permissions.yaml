{{- /* The permissions of the brokers' init container: to read a node, and the brokers' own external services. */ -}}
{{- $name := include "odradek.name" . }}
{{- $metadata := include "odradek.metadata" (list . "-broker" "broker") }}
{{- $subjects := list (dict "kind" "ServiceAccount" "name" (printf "%s-broker" $name) "namespace" .Release.Namespace) | toJson }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- $metadata | nindent 2 }}
  {{- with (default dict .Values.tieredStorage).serviceAccountAnnotations }}
  annotations: {{ toJson . }}
  {{- end }}
automountServiceAccountToken: false
{{- if or .Values.rack.label (and (eq .Values.external.type "NodePort") (not .Values.external.host)) }}
{{- $role := printf "odradek:%s:%s" .Release.Namespace $name }}
{{- $clusterMetadata := dict "name" $role "labels" (fromYaml $metadata).labels | toYaml }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  {{- $clusterMetadata | nindent 2 }}
rules:
  - { apiGroups: [""], resources: [nodes], verbs: [get] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  {{- $clusterMetadata | nindent 2 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ quote $role }} }
subjects: {{ $subjects }}
{{- end }}
{{- if .Values.external.type }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- $metadata | nindent 2 }}
rules:
  - apiGroups: [""]
    resources: [services]
    verbs: [get]
    resourceNames:
      {{- range until (int .Values.brokers.replicas) }}
      - {{ $name }}-external-{{ . }}
      {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- $metadata | nindent 2 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-broker }
subjects: {{ $subjects }}
{{- end }}
