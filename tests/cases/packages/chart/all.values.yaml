# Every optional part of the chart, on the smallest cluster.
image: { repository: registry.example.org/odradek, pullSecrets: [registry] }
clusterId: q1Sh-9_ISia_zwGINzRvyQ
config:
  log.segment.bytes: 1073741824
  log.cleanup.policy: [compact, delete]
  ssl.principal.mapping.rules: "RULE:^CN=(\\w+)$/$1/,\nDEFAULT"
  delegation: { token: { secret: { key: "${secrets:/etc/odradek/secrets/tokens:key}" } } }
secrets: [tokens]
controllers:
  replicas: 1
  storage: { className: "-" }
  disruptionBudget: { enabled: false }
  spread: []
brokers:
  replicas: 1
  storage: { className: fast }
  disruptionBudget: { enabled: false }
  spread: [{ topologyKey: kubernetes.io/hostname, whenUnsatisfiable: DoNotSchedule, maxSkew: 2 }]
  nodeSelector: { disk: nvme }
  podLabels: { team: "123", app.kubernetes.io/component: other }
  env: [{ name: RUST_LOG, value: info }]
tieredStorage:
  url: s3://logs/shop
  endpoint: https://store.example.org
  region: eu-central-1
  secret: store
  serviceAccountAnnotations: { example.org/role: brokers }
registry: { enabled: true }
rack: { label: "" }
external:
  type: LoadBalancer
  host: kafka-{id}.example.org
  sourceRanges: [192.0.2.0/24]
  annotations: { example.org/hostname: "kafka-{id}.example.org" }
security: { enabled: true, brokerSecret: brokers, controllerSecret: controllers }
networkPolicy: { peers: [{ podSelector: { matchLabels: { app: toolbox } } }] }
metrics: { secret: scraper, annotations: false, podMonitor: { enabled: true, labels: { release: prometheus }, dashboards: [strimzi, confluent] } }
console: { enabled: true, clientSecret: console, existingClaim: history, flags: ["--url=https://ops.example.org", "--user-header=$(X)"] }
apply:
  file: |
    topics:
      - { name: 007, partitions: 3 }
  flags: [--prune=configs]
