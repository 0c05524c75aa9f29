{{- /* For each role: the StatefulSet, its headless service and its disruption budget. */ -}}
{{- $name := include "odradek.name" . }}
{{- range $role := list "controller" "broker" }}
{{- $values := get $.Values (printf "%ss" $role) }}
{{- $isBroker := eq $role "broker" }}
{{- $metadata := include "odradek.metadata" (list $ (printf "-%s" $role) $role) }}
{{- $selector := include "odradek.selector" (list $ $role) | fromYaml | toJson }}
{{- $id := ternary "$(POD_INDEX)" "900$(POD_INDEX)" $isBroker }}
{{- $host := printf "%s-%s-$(POD_INDEX).%s" $name $role (include "odradek.headless" (list $ $role)) }}
{{- /* The probes wait, because drains ignore the StatefulSet's minReadySeconds, and so do its updates before Kubernetes 1.34. */}}
{{- $wait := ternary 0 (int $values.minReadySeconds) (eq (int $values.replicas) 1) }}
{{- $secrets := include "odradek.secrets" (list $ $role) | fromJsonArray }}
{{- $locates := and $isBroker (or $.Values.rack.label $.Values.external.type) }}
---
apiVersion: v1
kind: Service
metadata:
  {{- $metadata | nindent 2 }}
spec:
  clusterIP: None
  # Nodes become ready only after they have reached each other.
  publishNotReadyAddresses: true
  selector: {{ $selector }}
  ports:
    {{- if $isBroker }}
    - { name: tcp-internal, port: 9091 }
    - { name: tcp-clients, port: 9092 }
    {{- else }}
    - { name: tcp-controller, port: 9093 }
    {{- end }}
    - { name: metrics, port: 9404 }
{{- if $values.disruptionBudget.enabled }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- $metadata | nindent 2 }}
spec:
  maxUnavailable: {{ int $values.disruptionBudget.maxUnavailable }}
  selector: { matchLabels: {{ $selector }} }
{{- end }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- $metadata | nindent 2 }}
spec:
  replicas: {{ int $values.replicas }}
  serviceName: {{ $name }}-{{ $role }}
  # A first pod cannot become ready alone. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  selector: { matchLabels: {{ $selector }} }
  template:
    metadata:
      labels:
        {{- include "odradek.podLabels" (list $ $values $role) | nindent 8 }}
      {{- $inputs := include "odradek.config" (list $ $role) }}
      {{- if $isBroker }}{{ $inputs = pick $.Values.external "type" "port" "firstNodePort" "loadBalancerClass" | toJson | cat $inputs }}{{ end }}
      {{- $annotations := merge (dict "checksum/config" (sha256sum $inputs)) $values.podAnnotations }}
      {{- if $.Values.metrics.annotations }}{{ $_ := merge $annotations (dict "prometheus.io/scrape" "true" "prometheus.io/port" "9404") }}{{ end }}
      {{- if and $.Values.metrics.annotations (include "odradek.metricsUseTls" $) }}{{ $_ := merge $annotations (dict "prometheus.io/scheme" "https") }}{{ end }}
      annotations:
        {{- toYaml $annotations | nindent 8 }}
    spec:
      {{- include "odradek.pod" (list $ $values) | nindent 6 }}
      terminationGracePeriodSeconds: {{ int $values.terminationGracePeriodSeconds }}
      {{- with $values.spread }}
      topologySpreadConstraints:
        {{- range . }}
        - {{ merge (deepCopy .) (dict "maxSkew" 1 "labelSelector" (dict "matchLabels" (fromJson $selector))) | toJson }}
        {{- end }}
      {{- end }}
      {{- if $isBroker }}
      serviceAccountName: {{ $name }}-broker
      {{- end }}
      {{- if $locates }}
      initContainers:
        - name: locate
          {{- include "odradek.container" (list $ $values) | nindent 10 }}
          command:
            - odradek
            - pod
            - locate
            - --state=/run/odradek
            - --timeout=600
            - --node=$(NODE_NAME)
            {{- with $.Values.rack.label }}
            - --rack-label={{ . }}
            {{- end }}
            {{- if $.Values.external.type }}
            - --service={{ $name }}-external-$(POD_INDEX)
            {{- with $.Values.external.host }}
            - {{ printf "--host=%s" (replace "{id}" "$(POD_INDEX)" .) | quote }}
            {{- end }}
            {{- end }}
          env:
            - { name: POD_INDEX, valueFrom: { fieldRef: { fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']" } } }
            - { name: NODE_NAME, valueFrom: { fieldRef: { fieldPath: spec.nodeName } } }
          volumeMounts:
            - { name: state, mountPath: /run/odradek }
            - { name: account, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true }
      {{- end }}
      containers:
        - name: {{ $role }}
          {{- include "odradek.container" (list $ $values) | nindent 10 }}
          {{- if $isBroker }}
          command: [odradek, pod, run, --config=/etc/odradek/config/server.properties, --state=/run/odradek]
          {{- else }}
          command: [odradek, container, --config=/etc/odradek/config/server.properties]
          {{- end }}
          env:
            - { name: POD_INDEX, valueFrom: { fieldRef: { fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']" } } }
            - { name: CLUSTER_ID, value: {{ include "odradek.clusterId" $ | quote }} }
            - { name: KAFKA_NODE_ID, value: {{ quote $id }} }
            {{- if $isBroker }}
            - { name: KAFKA_ADVERTISED_LISTENERS, value: "CLIENTS://{{ $host }}:9092,INTERNAL://{{ $host }}:9091" }
            {{- end }}
            {{- $broker := ternary $host (include "odradek.headless" (list $ "broker")) $isBroker }}
            {{- include "odradek.clientVariables" (list $ $broker (printf "%s-%s" $role $id)) | nindent 12 }}
            {{- range $values.env }}
            - {{ toJson . }}
            {{- end }}
          ports:
            {{- if $isBroker }}
            - { name: internal, containerPort: 9091 }
            - { name: clients, containerPort: 9092 }
            {{- if include "odradek.registry" $ }}
            - { name: registry, containerPort: 8081 }
            {{- end }}
            {{- if $.Values.external.type }}
            - { name: external, containerPort: 9094 }
            {{- end }}
            {{- else }}
            - { name: controller, containerPort: 9093 }
            {{- end }}
            - { name: metrics, containerPort: 9404 }
          # /live answers during a recovery and without a quorum, so neither gets a node killed.
          startupProbe:
            httpGet: { path: /live, port: metrics }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: {{ div $values.startupSeconds 2 }}
          livenessProbe:
            httpGet: { path: /live, port: metrics }
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            {{- if $isBroker }}
            exec: { command: [odradek, pod, ready, "--url=http://127.0.0.1:9404/ready", --state=/run/odradek, --wait-seconds={{ $wait }}, --timeout=10] }
            timeoutSeconds: 30
            failureThreshold: 2
            {{- else }}
            httpGet: { path: /ready, port: metrics }
            timeoutSeconds: 5
            successThreshold: {{ div (add $wait 9) 5 }}
            {{- end }}
            periodSeconds: 5
          volumeMounts:
            - { name: data, mountPath: /var/lib/kafka/data }
            - { name: config, mountPath: /etc/odradek/config, readOnly: true }
            {{- if $isBroker }}
            - { name: state, mountPath: /run/odradek }
            {{- end }}
            {{- if $.Values.security.enabled }}
            - { name: tls, mountPath: /etc/odradek/tls, readOnly: true }
            {{- end }}
            {{- range $index, $secret := $secrets }}
            - { name: secret-{{ $index }}, mountPath: /etc/odradek/secrets/{{ $secret }}, readOnly: true }
            {{- end }}
      volumes:
        - { name: config, configMap: { name: {{ $name }}-{{ $role }} } }
        {{- if $isBroker }}
        - { name: state, emptyDir: { medium: Memory, sizeLimit: 1Mi } }
        {{- end }}
        {{- if $locates }}
        {{- include "odradek.accountVolume" $ | nindent 8 }}
        {{- end }}
        {{- if $.Values.security.enabled }}
        - { name: tls, secret: { secretName: {{ get $.Values.security (printf "%sSecret" $role) | quote }} } }
        {{- end }}
        {{- range $index, $secret := $secrets }}
        - { name: secret-{{ $index }}, secret: { secretName: {{ quote $secret }} } }
        {{- end }}
  # Immutable, so it has no label that changes with the version. The hook replaces the StatefulSet for a new size.
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $values.storage.className }}
        storageClassName: {{ ternary "" . (eq . "-") | quote }}
        {{- end }}
        resources: { requests: { storage: {{ quote $values.storage.size }} } }
{{- end }}
