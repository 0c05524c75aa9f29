{{- /* Refuses combinations of values that values.schema.json cannot describe with a helpful message. Renders no object. */ -}}
{{- $name := include "odradek.name" . }}
{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,38}[a-z0-9])?$" $name) }}
{{- fail (printf "%s cannot begin the names of pods and services; set fullnameOverride to at most 40 small letters, digits and hyphens, with a letter first" $name) }}
{{- end }}
{{- with .Values.security }}
{{- if and .enabled (not (and .brokerSecret .controllerSecret)) }}
{{- fail "security.enabled needs security.brokerSecret and security.controllerSecret, with the files of `odradek cert issue`" }}
{{- end }}
{{- if and (not .enabled) (or .brokerSecret .controllerSecret) }}
{{- fail "security.brokerSecret and security.controllerSecret protect nothing without security.enabled=true" }}
{{- end }}
{{- if and $.Release.IsInstall (not (hasKey . "enabled")) }}
{{- fail "choose whether the cluster is secure, which cannot change later: security.enabled=true with the certificates of `odradek cert issue` (docs/guide/kubernetes.md), or security.enabled=false, with which every pod can read and delete all data" }}
{{- end }}
{{- end }}
{{- range $role := list "controller" "broker" }}
{{- if and (include "odradek.securesOnlyClients" $) (not (contains "\nodradek.controller.plaintext.enable=true" (include "odradek.config" (list $ $role)))) }}
{{- fail "clients must authenticate, but the ports between nodes would admit anybody who reaches them; install with security.enabled=true, or rely on the NetworkPolicy with config.odradek.controller.plaintext.enable=true" }}
{{- end }}
{{- end }}
{{- if and .Values.metrics.podMonitor.enabled (include "odradek.metricsAreClosed" .) }}
{{- fail "a secured node serves no anonymous metrics, so the PodMonitor needs metrics.secret, a Secret with a username and a password; or set config.odradek.metrics.anonymous.enable=true" }}
{{- end }}
{{- with .Values.tieredStorage }}
{{- if not .url }}
{{- if or .endpoint .region .credentials .secret }}
{{- fail "the other values of tieredStorage have no effect without tieredStorage.url" }}
{{- end }}
{{- else if not (regexMatch "^(?i)(s3|gs|az)://[^@?]+$" .url) }}
{{- fail "tieredStorage.url takes s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX, without keys; pods share no directory" }}
{{- else if ne (eq (default "keys" .credentials) "keys") (not (empty .secret)) }}
{{- fail "tieredStorage needs either a secret with keys, or the credentials environment, web-identity or instance-role" }}
{{- end }}
{{- end }}
{{- with .Values.external }}
{{- if and .firstNodePort (ne .type "NodePort") }}
{{- fail "external.firstNodePort needs external.type=NodePort" }}
{{- end }}
{{- if and (or .sourceRanges .loadBalancerClass) (ne .type "LoadBalancer") }}
{{- fail "external.sourceRanges and external.loadBalancerClass need external.type=LoadBalancer" }}
{{- end }}
{{- if and (eq .type "LoadBalancer") .host (not (contains "{id}" .host)) (gt (int $.Values.brokers.replicas) 1) }}
{{- fail "each broker has its own load balancer, so external.host needs {id}, as kafka-{id}.example.org" }}
{{- end }}
{{- end }}
{{- if and .Values.console.enabled (not .Values.console.clientSecret) (ne (include "odradek.protocol" (list . .Values.clients)) "PLAINTEXT") }}
{{- fail "the console needs console.clientSecret, a Secret with the client.properties of its user" }}
{{- end }}
{{- $protocol := include "odradek.protocol" (list . .Values.clients) }}
{{- if and .Values.console.enabled (hasPrefix "SASL" $protocol) (not (regexMatch "--tls-store|--url[= ]https:|--no-login" (join " " .Values.console.flags))) }}
{{- fail "the console's login needs HTTPS; add --tls-store=/etc/odradek/client/FILE.pem to console.flags, or --url=https://... for a proxy" }}
{{- end }}
{{- if and .Values.external.type (not .Values.external.protocol) (not .Values.security.enabled) (ne $protocol "PLAINTEXT") }}
{{- fail (printf "clients in Kubernetes use %s, but external ones would use PLAINTEXT; set external.protocol=%s, or PLAINTEXT if you mean that" $protocol $protocol) }}
{{- end }}
