{{/* The .properties files. They leave out the number of brokers and the sizes of volumes, so that neither restarts a node. */}}

{{/* Writes a map of the user as lines: (list PREFIX MAP). A nested map, as from --set config.num.partitions=3, has dotted names. */}}
{{- define "odradek.properties" -}}
{{- $own := list "node.id" "broker.id" "process.roles" "controller.quorum.voters" "controller.quorum.bootstrap.servers" "controller.listener.names" "listeners" "advertised.listeners" "listener.security.protocol.map" "inter.broker.listener.name" "security.inter.broker.protocol" "log.dir" "log.dirs" "metadata.log.dir" "odradek.metrics.listener" -}}
{{- $prefix := first . -}}
{{- range $key, $value := last . -}}
{{- $name := printf "%s%s" $prefix $key -}}
{{- if not (regexMatch "^[A-Za-z0-9._-]+$" $name) -}}
{{- fail (printf "%q is no name of a config; write each config as NAME: VALUE" $name) -}}
{{- else if eq $name "odradek.registry.listener" -}}
{{- fail "the chart sets the config odradek.registry.listener; set registry.enabled=true in its place" -}}
{{- else if has $name $own -}}
{{- fail (printf "the chart sets the config %s; remove it from the values" $name) -}}
{{- else if kindIs "map" $value -}}
{{- include "odradek.properties" (list (printf "%s." $name) $value) -}}
{{- else if not (kindIs "invalid" $value) -}}
{{- $texts := list -}}
{{- range $item := ternary $value (list $value) (kindIs "slice" $value) -}}
{{- if and (kindIs "float64" $item) (or (ge $item 9007199254740992.0) (le $item -9007199254740992.0)) -}}
{{- fail (printf "Helm rounds the value of the config %s; put it in quotes" $name) -}}
{{- end -}}
{{- $texts = append $texts (ternary $item (toJson $item) (kindIs "string" $item)) -}}
{{- end }}
{{ $name }}={{ join "," $texts | replace "\\" "\\\\" | replace "\n" "\\n" | replace "\r" "\\r" }}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* The Secrets that the nodes of a role mount, as JSON: (list $ ROLE). The reused values of an earlier chart lack tieredStorage. */}}
{{- define "odradek.secrets" -}}
{{- $values := (first .).Values -}}
{{- $store := ternary (default dict $values.tieredStorage) dict (eq (last .) "broker") -}}
{{- concat $values.secrets (list $store.secret $values.metrics.secret) | compact | uniq | toJson -}}
{{- end -}}

{{/* The config of all nodes of a role. Of two lines with one name, the last counts. */}}
{{- define "odradek.config" -}}
{{- $ := first . -}}
{{- $role := last . -}}
{{- $values := get $.Values (printf "%ss" $role) -}}
{{- $nodes := ternary "PLAINTEXT" "SSL" (not $.Values.security.enabled) -}}
process.roles={{ $role }}
controller.quorum.voters={{ include "odradek.voters" $ }}
controller.listener.names=CONTROLLER
inter.broker.listener.name=INTERNAL
odradek.metrics.listener=:9404
{{- if eq $role "controller" }}
listeners=CONTROLLER://:9093
listener.security.protocol.map=CONTROLLER:{{ $nodes }},INTERNAL:{{ $nodes }}
metadata.log.dir=/var/lib/kafka/data/log
{{- else }}
{{- $protocols := dict "clients" (include "odradek.protocol" (list $ $.Values.clients)) }}
{{- if $.Values.external.type }}{{ $_ := set $protocols "external" (include "odradek.protocol" (list $ $.Values.external)) }}{{ end }}
listeners=CLIENTS://:9092,INTERNAL://:9091{{ if $.Values.external.type }},EXTERNAL://:9094{{ end }}
listener.security.protocol.map=CONTROLLER:{{ $nodes }},INTERNAL:{{ $nodes }}{{ range $name, $protocol := $protocols }},{{ upper $name }}:{{ $protocol }}{{ end }}
log.dirs=/var/lib/kafka/data/log
odradek.controlled.shutdown.timeout.ms={{ mul $values.terminationGracePeriodSeconds 500 }}
{{- if $.Values.rack.label }}
replica.selector.class=org.apache.kafka.common.replica.RackAwareReplicaSelector
{{- end }}
{{- if include "odradek.registry" $ }}
odradek.registry.listener=CLIENTS://:8081
{{- end }}
{{- if values $protocols | join "," | contains "SASL" }}
sasl.enabled.mechanisms=SCRAM-SHA-512,SCRAM-SHA-256
{{- end }}
{{- range $name, $protocol := $protocols }}
{{- if hasPrefix "SASL" $protocol }}
listener.name.{{ $name }}.scram-sha-512.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;
listener.name.{{ $name }}.scram-sha-256.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;
{{- end }}
{{- end }}
{{- end }}
{{- if $.Values.security.enabled }}
ssl.keystore.type=PEM
ssl.truststore.type=PEM
ssl.truststore.location=/etc/odradek/tls/ca.pem
listener.name.{{ ternary "internal.ssl.client.auth=required" "controller.ssl.client.auth=requested" (eq $role "broker") }}
odradek.node.certificates=true
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
{{- include "odradek.properties" (list "" (dict "super.users" (join ";" $.Values.security.superUsers))) }}
{{- end }}
{{- with $.Values.metrics.secret }}
odradek.metrics.user=${secrets:/etc/odradek/secrets/{{ . }}:username}
odradek.metrics.password=${secrets:/etc/odradek/secrets/{{ . }}:password}
{{- end }}
{{- if include "odradek.metricsUseTls" $ }}
odradek.metrics.ssl.enable=true
{{- end }}
{{- if include "odradek.secrets" (list $ $role) | fromJsonArray }}
config.providers=secrets
config.providers.secrets.class=org.apache.kafka.common.config.provider.DirectoryConfigProvider
config.providers.secrets.param.allowed.paths=/etc/odradek/secrets
{{- end }}
{{- $store := default dict $.Values.tieredStorage }}
{{- if and $store.url (eq $role "broker") }}
remote.log.storage.system.enable=true
{{- range $name := list "url" "endpoint" "region" "credentials" }}
{{- with get $store $name }}{{ include "odradek.properties" (list "odradek.remote." (dict $name .)) }}{{ end }}
{{- end }}
{{- with $store.secret }}
{{- if hasPrefix "s3:" (lower $store.url) }}
odradek.remote.access.key.id=${secrets:/etc/odradek/secrets/{{ . }}:access.key.id}
{{- end }}
odradek.remote.secret.key=${secrets:/etc/odradek/secrets/{{ . }}:secret.key}
{{- end }}
{{- end }}
{{- include "odradek.properties" (list "" $.Values.config) }}
{{- include "odradek.properties" (list "" $values.config) }}
{{ end -}}

{{/* The next three are conditions, which print "true" or nothing. */}}
{{- define "odradek.metricsUseTls" -}}
{{- if and .Values.security.enabled .Values.metrics.secret }}true{{ end -}}
{{- end -}}

{{/* Clients authenticate, but nodes do not. */}}
{{- define "odradek.securesOnlyClients" -}}
{{- $protocol := include "odradek.protocol" (list . .Values.clients) -}}
{{- $hasCertificates := and (eq $protocol "SSL") (contains "ssl.client.auth=required" (include "odradek.config" (list . "broker"))) -}}
{{- if and (not .Values.security.enabled) (or (hasPrefix "SASL" $protocol) $hasCertificates) }}true{{ end -}}
{{- end -}}

{{/* The brokers are secured, and no value lets a scraper in. */}}
{{- define "odradek.metricsAreClosed" -}}
{{- $config := include "odradek.config" (list . "broker") -}}
{{- $isSecured := regexMatch "(?m)^(authorizer.class.name=.|listener.security.protocol.map=.*:SASL_|.*ssl.client.auth=requ)" $config -}}
{{- if and $isSecured (not (regexMatch "(?m)^odradek.metrics.(password=|anonymous.enable=true|ssl.client.auth=requ)" $config)) }}true{{ end -}}
{{- end -}}

{{/* The settings of `odradek` in a pod of a secure cluster. It presents the node's certificate. */}}
{{- define "odradek.clientConfig" -}}
security.protocol=SSL
config.providers=env
config.providers.env.class=org.apache.kafka.common.config.provider.EnvVarConfigProvider
ssl.keystore.type=PEM
ssl.keystore.location=${env:KAFKA_SSL_KEYSTORE_LOCATION}
ssl.truststore.type=PEM
ssl.truststore.location=/etc/odradek/tls/ca.pem
{{ end -}}
