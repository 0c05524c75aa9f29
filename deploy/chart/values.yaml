# The values of Odradek's chart. docs/guide/kubernetes.md describes their use.
# "Fixed" values cannot change after the installation: the hook refuses such an upgrade.

image:
  # Your copy of the image of `deploy/package image`, as registry.example.org/odradek. The default suits nodes that have loaded it.
  repository: odradek
  # Default: the chart's version.
  tag: ""
  # sha256:..., in place of the tag.
  digest: ""
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

# The beginning of all names, at most 40 characters. Default: the release's name, with "-odradek" unless it contains that word.
fullnameOverride: ""
# Fixed. From `odradek storage random-uuid`. Default: derived from the namespace and the release's name.
clusterId: ""
# Fixed.
clusterDomain: cluster.local

# Configs of all nodes, as log.retention.hours: 72. A change restarts the nodes, one at a time.
config: {}
# Names of Secrets for all nodes. A config refers to a key as ${secrets:/etc/odradek/secrets/NAME:KEY}.
secrets: []

controllers:
  # Fixed. 1, 3, 5 or 7. Their ids are 9000, 9001, ...
  replicas: 3
  storage:
    # May grow, and cannot shrink.
    size: 5Gi
    # Fixed. Default: the cluster's default class. "-" means no class.
    className: ""
  # Overrides `config`.
  config: {}
  resources:
    requests: { cpu: 100m, memory: 256Mi }
  # The time for which a new pod serves before it is ready, and so the pause of updates and drains after each pod. It outlasts the
  # cached DNS records of the pod's old address. A single replica does not wait.
  minReadySeconds: 30
  # The time within which a starting node must answer /live. It answers during a recovery too.
  startupSeconds: 1800
  terminationGracePeriodSeconds: 30
  disruptionBudget: { enabled: true, maxUnavailable: 1 }
  # The topologies over which pods are spread. DoNotSchedule leaves a pod pending rather than beside another.
  spread:
    - { topologyKey: topology.kubernetes.io/zone, whenUnsatisfiable: ScheduleAnyway }
    - { topologyKey: kubernetes.io/hostname, whenUnsatisfiable: ScheduleAnyway }
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""
  podLabels: {}
  podAnnotations: {}
  # Further variables, in Kubernetes' form.
  env: []

# The keys mean the same as for the controllers.
brokers:
  # Their ids are 0, 1, ... A broker must be empty before it is removed.
  replicas: 3
  storage:
    size: 50Gi
    className: ""
  config: {}
  # A memory limit also limits the page cache.
  resources:
    requests: { cpu: 500m, memory: 1Gi }
  minReadySeconds: 30
  startupSeconds: 1800
  # A broker may use half of it to hand over its leaderships, and the rest to close its logs.
  terminationGracePeriodSeconds: 120
  disruptionBudget: { enabled: true, maxUnavailable: 1 }
  spread:
    - { topologyKey: topology.kubernetes.io/zone, whenUnsatisfiable: ScheduleAnyway }
    - { topologyKey: kubernetes.io/hostname, whenUnsatisfiable: ScheduleAnyway }
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""
  podLabels: {}
  podAnnotations: {}
  env: []

# The object store of tiered topics. Further configs odradek.remote.* go into brokers.config.
tieredStorage:
  # s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX. "" turns tiered storage off.
  url: ""
  # Default: the cloud's own.
  endpoint: ""
  # For s3://.
  region: ""
  # keys, environment, web-identity or instance-role. Default: keys, with `secret`.
  credentials: ""
  # A Secret with secret.key, and for s3:// with access.key.id. Only brokers mount it.
  secret: ""
  # For the brokers' ServiceAccount, where the platform binds a role to it.
  serviceAccountAnnotations: {}

rack:
  # The label of a Kubernetes node that becomes broker.rack. Reading it needs a ClusterRole. "" turns racks off.
  # With racks, a consumer that sets client.rack reads from a replica in its rack.
  label: topology.kubernetes.io/zone

# The listener CLIENTS, on port 9092, for applications in Kubernetes.
clients:
  # PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL. Default: SASL_SSL with security.enabled, else PLAINTEXT.
  # Logins protect the cluster only together with security.enabled.
  protocol: ""

# The schema registry, on port 8081 of the service for clients, with the TLS and the logins of `clients`.
registry:
  enabled: false

# The listener EXTERNAL, with one service for each broker and one for the first contact.
external:
  # NodePort or LoadBalancer. "" turns the listener off.
  type: ""
  # It has the choices and the default of clients.protocol. Required if only that one would be secure.
  protocol: ""
  # The host that brokers advertise. {id} stands for the broker's id. Default: the address of its node, or of its load balancer.
  host: ""
  # The port of the services.
  port: 9094
  # For NodePort: the port for the first contact. Broker N has this port + 1 + N. With 0, Kubernetes assigns the ports.
  firstNodePort: 0
  trafficPolicy: Cluster
  # For LoadBalancer.
  loadBalancerClass: ""
  sourceRanges: []
  # For all these services. {id} stands for the broker's id, or for "bootstrap".
  annotations: {}

# TLS with node certificates between nodes, TLS and SCRAM for clients, and no access without an ACL.
security:
  # Fixed. An installation must choose: true needs the two Secrets, and with false every pod can read and delete all data.
  # enabled: true
  # A Secret with ca.pem and broker-0.pem, broker-1.pem, ... from `odradek cert issue`.
  brokerSecret: ""
  # A Secret with ca.pem and controller-9000.pem, controller-9001.pem, ...
  controllerSecret: ""
  superUsers: ["User:admin"]

# Admits only this release's pods to the controllers' port. It needs a network plugin that enforces NetworkPolicies.
networkPolicy:
  enabled: true
  # Others that may connect, in the form of a NetworkPolicy's `from`, as { podSelector: { matchLabels: { app: toolbox } } }.
  peers: []

# Each node serves /metrics on port 9404.
metrics:
  # A Secret with the username and password of the scraper. Without one, a secured node serves no metrics.
  # With security.enabled, metrics then also use HTTPS.
  secret: ""
  # Adds the annotations prometheus.io/* to the pods.
  annotations: true
  # Needs the Prometheus Operator.
  podMonitor:
    enabled: false
    labels: {}
    interval: 15s
    # Further scrapes with the names and labels that other projects' dashboards expect: strimzi, confluent.
    dashboards: []

console:
  enabled: false
  # Further flags, as --read-only or --url=https://ops.example.org/kafka. With logins, that or --tls-store=FILE is required.
  flags: []
  # A Secret with client.properties. Required unless clients use PLAINTEXT.
  clientSecret: ""
  # A PersistentVolumeClaim for history and alarms. Without one, they end with the pod.
  existingClaim: ""
  resources:
    requests: { cpu: 50m, memory: 128Mi }
  nodeSelector: {}
  tolerations: []

# Topics, ACLs and quotas, which a Job applies after each installation and upgrade. docs/guide/declarative.md has the format.
apply:
  # The text of a file for `odradek cluster apply`, as from --set-file apply.file=topics.yaml. "" applies nothing.
  file: ""
  # Further flags, as --prune=acls or --yes.
  flags: []

# The Job that checks each upgrade and rollback, and that of `apply`.
hook:
  # The wait for each answer of Kubernetes and of the cluster.
  timeoutSeconds: 60
  resources:
    requests: { cpu: 50m, memory: 64Mi }
  nodeSelector: {}
  tolerations: []
  podLabels: {}
  podAnnotations: {}

# Both apply to all pods, and satisfy the Pod Security Standard "restricted". Set an id to null where the platform assigns it.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 1000
  runAsGroup: 1000
  fsGroup: 1000
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
