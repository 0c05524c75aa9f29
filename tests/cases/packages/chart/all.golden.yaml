---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: "shop-odradek-controller"
  namespace: "kafka"
  labels:
    app.kubernetes.io/name: odradek
    app.kubernetes.io/instance: "shop"
    app.kubernetes.io/component: controller
spec:
  podSelector: { matchLabels: {"app.kubernetes.io/component":"controller","app.kubernetes.io/instance":"shop","app.kubernetes.io/name":"odradek"} }
  policyTypes: [Ingress]
  ingress:
    - from: [{"podSelector":{"matchLabels":{"app.kubernetes.io/instance":"shop","app.kubernetes.io/name":"odradek"}}},{"podSelector":{"matchLabels":{"app":"toolbox"}}}]
      ports: [{ port: 9093 }]
    - ports: [{ port: 9404 }]
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: "shop-odradek-broker"
  namespace: "kafka"
  labels:
    app.kubernetes.io/name: odradek
    app.kubernetes.io/instance: "shop"
    app.kubernetes.io/component: broker
  annotations: {"example.org/role":"brokers"}
automountServiceAccountToken: false
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: "shop-odradek-apply"
  namespace: "kafka"
  labels:
    app.kubernetes.io/name: odradek
    app.kubernetes.io/instance: "shop"
    app.kubernetes.io/component: hook
data:
  cluster.yaml: "topics:\n  - { name: 007, partitions: 3 }\n"
  client.properties: "security.protocol=SSL\nconfig.providers=env\nconfig.providers.env.class=org.apache.kafka.common.config.provider.EnvVarConfigProvider\nssl.keystore.type=PEM\nssl.keystore.location=${env:KAFKA_SSL_KEYSTORE_LOCATION}\nssl.truststore.type=PEM\nssl.truststore.location=/etc/odradek/tls/ca.pem\n"
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: "shop-odradek-fixed"
  namespace: "kafka"
  labels:
    app.kubernetes.io/name: odradek
    app.kubernetes.io/instance: "shop"
    app.kubernetes.io/component: controller
data:
  brokers.storage.className: fast
  clusterDomain: cluster.local
  clusterId: q1Sh-9_ISia_zwGINzRvyQ
  controllers.replicas: "1"
  controllers.storage.className: '-'
  security.enabled: "true"
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: "shop-odradek-controller"
  namespace: "kafka"
  labels:
    app.kubernetes.io/name: odradek
    app.kubernetes.io/instance: "shop"
    app.kubernetes.io/component: controller
data:
  client.properties: |
    security.protocol=SSL
    config.providers=env
    config.providers.env.class=org.apache.kafka.common.config.provider.EnvVarConfigProvider
    ssl.keystore.type=PEM
    ssl.keystore.location=${env:KAFKA_SSL_KEYSTORE_LOCATION}
    ssl.truststore.type=PEM
    ssl.truststore.location=/etc/odradek/tls/ca.pem
  server.properties: |
    process.roles=controller
    controller.quorum.voters=9000@shop-odradek-controller-0.shop-odradek-controller.kafka.svc.cluster.local:9093
    controller.listener.names=CONTROLLER
    inter.broker.listener.name=INTERNAL
    odradek.metrics.listener=:9404
    listeners=CONTROLLER://:9093
    listener.security.protocol.map=CONTROLLER:SSL,INTERNAL:SSL
    metadata.log.dir=/var/lib/kafka/data/log
    ssl.keystore.type=PEM
    ssl.truststore.type=PEM
    ssl.truststore.location=/etc/odradek/tls/ca.pem
    listener.name.controller.ssl.client.auth=requested
    odradek.node.certificates=true
    authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
    super.users=User:admin
    odradek.metrics.user=${secrets:/etc/odradek/secrets/scraper:username}
    odradek.metrics.password=${secrets:/etc/odradek/secrets/scraper:password}
    odradek.metrics.ssl.enable=true
    config.providers=secrets
    config.providers.secrets.class=org.apache.kafka.common.config.provider.DirectoryConfigProvider
    config.providers.secrets.param.allowed.paths=/etc/odradek/secrets
    delegation.token.secret.key=${secrets:/etc/odradek/secrets/tokens:key}
    log.cleanup.policy=compact,delete
    log.segment.bytes=1073741824
    ssl.principal.mapping.rules=RULE:^CN=(\\w+)$/$1/,\nDEFAULT
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: "shop-odradek-broker"
  namespace: "kafka"
  labels:
    app.kubernetes.io/name: odradek
    app.kubernetes.io/instance: "shop"
    app.kubernetes.io/component: broker
data:
  client.properties: |
    security.protocol=SSL
    config.providers=env
    config.providers.env.class=org.apache.kafka.common.config.provider.EnvVarConfigProvider
    ssl.keystore.type=PEM
    ssl.keystore.location=${env:KAFKA_SSL_KEYSTORE_LOCATION}
    ssl.truststore.type=PEM
    ssl.truststore.location=/etc/odradek/tls/ca.pem
  server.properties: |
    process.roles=broker
    controller.quorum.voters=9000@shop-odradek-controller-0.shop-odradek-controller.kafka.svc.cluster.local:9093
    controller.listener.names=CONTROLLER
    inter.broker.listener.name=INTERNAL
    odradek.metrics.listener=:9404
    listeners=CLIENTS://:9092,INTERNAL://:9091,EXTERNAL://:9094
    listener.security.protocol.map=CONTROLLER:SSL,INTERNAL:SSL,CLIENTS:SASL_SSL,EXTERNAL:SASL_SSL
    log.dirs=/var/lib/kafka/data/log
    odradek.controlled.shutdown.timeout.ms=60000
    odradek.registry.listener=CLIENTS://:8081
    sasl.enabled.mechanisms=SCRAM-SHA-512,SCRAM-SHA-256
    listener.name.clients.scram-sha-512.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;
    listener.name.clients.scram-sha-256.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;
    listener.name.external.scram-sha-512.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;
    listener.name.external.scram-sha-256.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;
    ssl.keystore.type=PEM
    ssl.truststore.type=PEM
    ssl.truststore.location=/etc/odradek/tls/ca.pem
    listener.name.internal.ssl.client.auth=required
    odradek.node.certificates=true
    authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
    super.users=User:admin
    odradek.metrics.user=${secrets:/etc/odradek/secrets/scraper:username}
    odradek.metrics.password=${secrets:/etc/odradek/secrets/scraper:password}
    odradek.metrics.ssl.enable=true
    config.providers=secrets
    config.providers.secrets.class=org.apache.kafka.common.config.provider.DirectoryConfigProvider
    config.providers.secrets.param.allowed.paths=/etc/odradek/secrets
    remote.log.storage.system.enable=true
    odradek.remote.url=s3://logs/shop
    odradek.remote.endpoint=https://store.example.org
    odradek.remote.region=eu-central-1
    odradek.remote.access.key.id=${secrets:/etc/odradek/secrets/store:access.key.id}
    odradek.remote.secret.key=${secrets:/etc/odradek/secrets/store:secret.key}
    delegation.token.secret.key=${secrets:/etc/odradek/secrets/tokens:key}
    log.cleanup.policy=compact,delete
    log.segment.bytes=1073741824
    ssl.principal.mapping.rules=RULE:^CN=(\\w+)$/$1/,\nDEFAULT
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: "shop-odradek-broker"
  namespace: "kafka"
  labels:
    app.kubernetes.io/name: odradek
    app.kubernetes.io/instance: "shop"
    app.kubernetes.io/component: broker
rules:
  - apiGroups: [""]
    resources: [services]
    verbs: [get]
    resourceNames:
      - shop-odradek-external-0
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: "shop-odradek-broker"
  namespace: "kafka"
  labels:
    app.kubernetes.io/name: odradek
    app.kubernetes.io/instance: "shop"
    app.kubernetes.io/component: broker
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: shop-odradek-broker }
subjects: [{"kind":"ServiceAccount","name":"shop-odradek-broker","namespace":"kafka"}]
---
apiVersion: v1
kind: Service
metadata:
  name: "shop-odradek-console"
  namespace: "kafka"
  labels:
    app.kubernetes.io/name: odradek
    app.kubernetes.io/instance: "shop"
    app.kubernetes.io/component: console
spec:
  selector: {"app.kubernetes.io/component":"console","app.kubernetes.io/instance":"shop","app.kubernetes.io/name":"odradek"}
  ports:
    - { name: http, port: 9191 }
---
apiVersion: v1
kind: Service
metadata:
  name: "shop-odradek-controller"
  namespace: "kafka"
  labels:
    app.kubernetes.io/name: odradek
    app.kubernetes.io/instance: "shop"
    app.kubernetes.io/component: controller
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {"app.kubernetes.io/component":"controller","app.kubernetes.io/instance":"shop","app.kubernetes.io/name":"odradek"}
  ports:
    - { name: tcp-controller, port: 9093 }
    - { name: metrics, port: 9404 }
---
apiVersion: v1
kind: Service
metadata:
  name: "shop-odradek-broker"
  namespace: "kafka"
  labels:
    app.kubernetes.io/name: odradek
    app.kubernetes.io/instance: "shop"
    app.kubernetes.io/component: broker
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {"app.kubernetes.io/component":"broker","app.kubernetes.io/instance":"shop","app.kubernetes.io/name":"odradek"}
  ports:
    - { name: tcp-internal, port: 9091 }
    - { name: tcp-clients, port: 9092 }
    - { name: metrics, port: 9404 }
---
apiVersion: v1
kind: Service
metadata:
  name: "shop-odradek"
  namespace: "kafka"
  labels:
    app.kubernetes.io/name: odradek
    app.kubernetes.io/instance: "shop"
    app.kubernetes.io/component: broker
spec:
  selector: {"app.kubernetes.io/component":"broker","app.kubernetes.io/instance":"shop","app.kubernetes.io/name":"odradek"}
  ports:
    - { name: tcp-clients, port: 9092 }
    - { name: tcp-registry, port: 8081 }
---
apiVersion: v1
kind: Service
metadata:
  name: "shop-odradek-external-bootstrap"
  namespace: "kafka"
  labels:
    app.kubernetes.io/name: odradek
    app.kubernetes.io/instance: "shop"
    app.kubernetes.io/component: broker
  annotations: {"example.org/hostname":"kafka-bootstrap.example.org"}
spec:
  type: LoadBalancer
  externalTrafficPolicy: Cluster
  loadBalancerSourceRanges: ["192.0.2.0/24"]
  selector: {"app.kubernetes.io/component":"broker","app.kubernetes.io/instance":"shop","app.kubernetes.io/name":"odradek"}
  ports:
    - name: tcp-external
      port: 9094
      targetPort: external
---
apiVersion: v1
kind: Service
metadata:
  name: "shop-odradek-external-0"
  namespace: "kafka"
  labels:
    app.kubernetes.io/name: odradek
    app.kubernetes.io/instance: "shop"
    app.kubernetes.io/component: broker
  annotations: {"example.org/hostname":"kafka-0.example.org"}
spec:
  type: LoadBalancer
  externalTrafficPolicy: Cluster
  loadBalancerSourceRanges: ["192.0.2.0/24"]
  publishNotReadyAddresses: true
  selector: {"app.kubernetes.io/component":"broker","app.kubernetes.io/instance":"shop","app.kubernetes.io/name":"odradek","apps.kubernetes.io/pod-index":"0"}
  ports:
    - name: tcp-external
      port: 9094
      targetPort: external
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: "shop-odradek-console"
  namespace: "kafka"
  labels:
    app.kubernetes.io/name: odradek
    app.kubernetes.io/instance: "shop"
    app.kubernetes.io/component: console
spec:
  replicas: 1
  strategy: { type: Recreate }
  selector: { matchLabels: {"app.kubernetes.io/component":"console","app.kubernetes.io/instance":"shop","app.kubernetes.io/name":"odradek"} }
  template:
    metadata:
      labels: {"app.kubernetes.io/component":"console","app.kubernetes.io/instance":"shop","app.kubernetes.io/name":"odradek"}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext: {"fsGroup":1000,"fsGroupChangePolicy":"OnRootMismatch","runAsGroup":1000,"runAsNonRoot":true,"runAsUser":1000,"seccompProfile":{"type":"RuntimeDefault"}}
      imagePullSecrets:
        - name: "registry"
      containers:
        - name: console
          image: "registry.example.org/odradek:VERSION"
          imagePullPolicy: IfNotPresent
          securityContext: {"allowPrivilegeEscalation":false,"capabilities":{"drop":["ALL"]},"readOnlyRootFilesystem":true}
          resources: {"requests":{"cpu":"50m","memory":"128Mi"}}
          terminationMessagePolicy: FallbackToLogsOnError
          command:
            - odradek-console
            - --name=shop
            - --listen=:9191
            - --allow-host=shop-odradek-console,shop-odradek-console.kafka,shop-odradek-console.kafka.svc.cluster.local
            - --dir=/var/lib/kafka/data/console
            - --bootstrap=shop-odradek.kafka.svc.cluster.local:9092
            - --admin=shop-odradek-controller-0.shop-odradek-controller.kafka.svc.cluster.local:9093
            - --command-config=/etc/odradek/client/client.properties
            - "--url=https://ops.example.org"
            - "--user-header=$$(X)"
          ports:
            - { name: http, containerPort: 9191 }
          livenessProbe: { httpGet: { path: /live, port: http, scheme: HTTP }, timeoutSeconds: 10, failureThreshold: 6 }
          readinessProbe: { httpGet: { path: /ready, port: http, scheme: HTTP }, timeoutSeconds: 5 }
          volumeMounts:
            - { name: data, mountPath: /var/lib/kafka/data }
            - { name: client, mountPath: /etc/odradek/client, readOnly: true }
      volumes:
        - { name: data, persistentVolumeClaim: { claimName: "history" } }
        - { name: client, secret: { secretName: "console" } }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: "shop-odradek-controller"
  namespace: "kafka"
  labels:
    app.kubernetes.io/name: odradek
    app.kubernetes.io/instance: "shop"
    app.kubernetes.io/component: controller
spec:
  replicas: 1
  serviceName: shop-odradek-controller
  podManagementPolicy: Parallel
  selector: { matchLabels: {"app.kubernetes.io/component":"controller","app.kubernetes.io/instance":"shop","app.kubernetes.io/name":"odradek"} }
  template:
    metadata:
      labels:
        app.kubernetes.io/component: controller
        app.kubernetes.io/instance: shop
        app.kubernetes.io/name: odradek
      annotations:
        checksum/config: a35b36386d3c02362808676d1edc3c5cda9d80d9600982f441ff77ee39581d99
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext: {"fsGroup":1000,"fsGroupChangePolicy":"OnRootMismatch","runAsGroup":1000,"runAsNonRoot":true,"runAsUser":1000,"seccompProfile":{"type":"RuntimeDefault"}}
      imagePullSecrets:
        - name: "registry"
      terminationGracePeriodSeconds: 30
      containers:
        - name: controller
          image: "registry.example.org/odradek:VERSION"
          imagePullPolicy: IfNotPresent
          securityContext: {"allowPrivilegeEscalation":false,"capabilities":{"drop":["ALL"]},"readOnlyRootFilesystem":true}
          resources: {"requests":{"cpu":"100m","memory":"256Mi"}}
          terminationMessagePolicy: FallbackToLogsOnError
          command: [odradek, container, --config=/etc/odradek/config/server.properties]
          env:
            - { name: POD_INDEX, valueFrom: { fieldRef: { fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']" } } }
            - { name: CLUSTER_ID, value: "q1Sh-9_ISia_zwGINzRvyQ" }
            - { name: KAFKA_NODE_ID, value: "900$(POD_INDEX)" }
            - { name: ODRADEK_BOOTSTRAP, value: "shop-odradek-broker.kafka.svc.cluster.local:9091" }
            - { name: ODRADEK_ADMIN, value: "shop-odradek-controller-0.shop-odradek-controller.kafka.svc.cluster.local:9093" }
            - { name: ODRADEK_COMMAND_CONFIG, value: /etc/odradek/config/client.properties }
            - { name: KAFKA_SSL_KEYSTORE_LOCATION, value: "/etc/odradek/tls/controller-900$(POD_INDEX).pem" }
          ports:
            - { name: controller, containerPort: 9093 }
            - { name: metrics, containerPort: 9404 }
          startupProbe:
            httpGet: { path: /live, port: metrics }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 900
          livenessProbe:
            httpGet: { path: /live, port: metrics }
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /ready, port: metrics }
            timeoutSeconds: 5
            successThreshold: 1
            periodSeconds: 5
          volumeMounts:
            - { name: data, mountPath: /var/lib/kafka/data }
            - { name: config, mountPath: /etc/odradek/config, readOnly: true }
            - { name: tls, mountPath: /etc/odradek/tls, readOnly: true }
            - { name: secret-0, mountPath: /etc/odradek/secrets/tokens, readOnly: true }
            - { name: secret-1, mountPath: /etc/odradek/secrets/scraper, readOnly: true }
      volumes:
        - { name: config, configMap: { name: shop-odradek-controller } }
        - { name: tls, secret: { secretName: "controllers" } }
        - { name: secret-0, secret: { secretName: "tokens" } }
        - { name: secret-1, secret: { secretName: "scraper" } }
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        storageClassName: ""
        resources: { requests: { storage: "5Gi" } }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: "shop-odradek-broker"
  namespace: "kafka"
  labels:
    app.kubernetes.io/name: odradek
    app.kubernetes.io/instance: "shop"
    app.kubernetes.io/component: broker
spec:
  replicas: 1
  serviceName: shop-odradek-broker
  podManagementPolicy: Parallel
  selector: { matchLabels: {"app.kubernetes.io/component":"broker","app.kubernetes.io/instance":"shop","app.kubernetes.io/name":"odradek"} }
  template:
    metadata:
      labels:
        app.kubernetes.io/component: broker
        app.kubernetes.io/instance: shop
        app.kubernetes.io/name: odradek
        team: "123"
      annotations:
        checksum/config: ac198723bf207e6a2d83a64c398eaee9e82e6cc3f3bad1230918c4d97b75c7a4
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext: {"fsGroup":1000,"fsGroupChangePolicy":"OnRootMismatch","runAsGroup":1000,"runAsNonRoot":true,"runAsUser":1000,"seccompProfile":{"type":"RuntimeDefault"}}
      imagePullSecrets:
        - name: "registry"
      nodeSelector: {"disk":"nvme"}
      terminationGracePeriodSeconds: 120
      topologySpreadConstraints:
        - {"labelSelector":{"matchLabels":{"app.kubernetes.io/component":"broker","app.kubernetes.io/instance":"shop","app.kubernetes.io/name":"odradek"}},"maxSkew":2,"topologyKey":"kubernetes.io/hostname","whenUnsatisfiable":"DoNotSchedule"}
      serviceAccountName: shop-odradek-broker
      initContainers:
        - name: locate
          image: "registry.example.org/odradek:VERSION"
          imagePullPolicy: IfNotPresent
          securityContext: {"allowPrivilegeEscalation":false,"capabilities":{"drop":["ALL"]},"readOnlyRootFilesystem":true}
          resources: {"requests":{"cpu":"500m","memory":"1Gi"}}
          terminationMessagePolicy: FallbackToLogsOnError
          command:
            - odradek
            - pod
            - locate
            - --state=/run/odradek
            - --timeout=600
            - --node=$(NODE_NAME)
            - --service=shop-odradek-external-$(POD_INDEX)
            - "--host=kafka-$(POD_INDEX).example.org"
          env:
            - { name: POD_INDEX, valueFrom: { fieldRef: { fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']" } } }
            - { name: NODE_NAME, valueFrom: { fieldRef: { fieldPath: spec.nodeName } } }
          volumeMounts:
            - { name: state, mountPath: /run/odradek }
            - { name: account, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true }
      containers:
        - name: broker
          image: "registry.example.org/odradek:VERSION"
          imagePullPolicy: IfNotPresent
          securityContext: {"allowPrivilegeEscalation":false,"capabilities":{"drop":["ALL"]},"readOnlyRootFilesystem":true}
          resources: {"requests":{"cpu":"500m","memory":"1Gi"}}
          terminationMessagePolicy: FallbackToLogsOnError
          command: [odradek, pod, run, --config=/etc/odradek/config/server.properties, --state=/run/odradek]
          env:
            - { name: POD_INDEX, valueFrom: { fieldRef: { fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']" } } }
            - { name: CLUSTER_ID, value: "q1Sh-9_ISia_zwGINzRvyQ" }
            - { name: KAFKA_NODE_ID, value: "$(POD_INDEX)" }
            - { name: KAFKA_ADVERTISED_LISTENERS, value: "CLIENTS://shop-odradek-broker-$(POD_INDEX).shop-odradek-broker.kafka.svc.cluster.local:9092,INTERNAL://shop-odradek-broker-$(POD_INDEX).shop-odradek-broker.kafka.svc.cluster.local:9091" }
            - { name: ODRADEK_BOOTSTRAP, value: "shop-odradek-broker-$(POD_INDEX).shop-odradek-broker.kafka.svc.cluster.local:9091" }
            - { name: ODRADEK_ADMIN, value: "shop-odradek-controller-0.shop-odradek-controller.kafka.svc.cluster.local:9093" }
            - { name: ODRADEK_COMMAND_CONFIG, value: /etc/odradek/config/client.properties }
            - { name: KAFKA_SSL_KEYSTORE_LOCATION, value: "/etc/odradek/tls/broker-$(POD_INDEX).pem" }
            - {"name":"RUST_LOG","value":"info"}
          ports:
            - { name: internal, containerPort: 9091 }
            - { name: clients, containerPort: 9092 }
            - { name: registry, containerPort: 8081 }
            - { name: external, containerPort: 9094 }
            - { name: metrics, containerPort: 9404 }
          startupProbe:
            httpGet: { path: /live, port: metrics }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 900
          livenessProbe:
            httpGet: { path: /live, port: metrics }
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            exec: { command: [odradek, pod, ready, "--url=http://127.0.0.1:9404/ready", --state=/run/odradek, --wait-seconds=0, --timeout=10] }
            timeoutSeconds: 30
            failureThreshold: 2
            periodSeconds: 5
          volumeMounts:
            - { name: data, mountPath: /var/lib/kafka/data }
            - { name: config, mountPath: /etc/odradek/config, readOnly: true }
            - { name: state, mountPath: /run/odradek }
            - { name: tls, mountPath: /etc/odradek/tls, readOnly: true }
            - { name: secret-0, mountPath: /etc/odradek/secrets/tokens, readOnly: true }
            - { name: secret-1, mountPath: /etc/odradek/secrets/store, readOnly: true }
            - { name: secret-2, mountPath: /etc/odradek/secrets/scraper, readOnly: true }
      volumes:
        - { name: config, configMap: { name: shop-odradek-broker } }
        - { name: state, emptyDir: { medium: Memory, sizeLimit: 1Mi } }
        - name: account
          projected:
            sources:
              - serviceAccountToken: { path: token, expirationSeconds: 3600 }
              - configMap: { name: kube-root-ca.crt, items: [{ key: ca.crt, path: ca.crt }] }
              - downwardAPI: { items: [{ path: namespace, fieldRef: { fieldPath: metadata.namespace } }] }
        - { name: tls, secret: { secretName: "brokers" } }
        - { name: secret-0, secret: { secretName: "tokens" } }
        - { name: secret-1, secret: { secretName: "store" } }
        - { name: secret-2, secret: { secretName: "scraper" } }
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        storageClassName: "fast"
        resources: { requests: { storage: "50Gi" } }
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  labels:
    app.kubernetes.io/component: metrics
    app.kubernetes.io/instance: shop
    app.kubernetes.io/name: odradek
    release: prometheus
  name: shop-odradek
  namespace: kafka
spec:
  selector:
    matchLabels: { app.kubernetes.io/name: odradek, app.kubernetes.io/instance: "shop" }
    matchExpressions: [{ key: app.kubernetes.io/component, operator: In, values: [broker, controller] }]
  podMetricsEndpoints:
    - port: metrics
      interval: 15s
      basicAuth: { username: { name: "scraper", key: username }, password: { name: "scraper", key: password } }
      scheme: https
      tlsConfig:
        ca: { secret: { name: "controllers", key: ca.pem } }
        serverName: shop-odradek-controller-0.shop-odradek-controller.kafka.svc.cluster.local
      relabelings:
        - { action: keep, sourceLabels: [__meta_kubernetes_pod_label_app_kubernetes_io_component], regex: controller }
        - { targetLabel: job, replacement: "odradek/kafka/shop" }
        - { targetLabel: role, sourceLabels: [__meta_kubernetes_pod_label_app_kubernetes_io_component] }
        - { targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name] }
    - port: metrics
      interval: 15s
      basicAuth: { username: { name: "scraper", key: username }, password: { name: "scraper", key: password } }
      scheme: https
      tlsConfig:
        ca: { secret: { name: "controllers", key: ca.pem } }
        serverName: shop-odradek-controller-0.shop-odradek-controller.kafka.svc.cluster.local
      relabelings:
        - { action: keep, sourceLabels: [__meta_kubernetes_pod_label_app_kubernetes_io_component], regex: controller }
        - { targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name] }
        - { targetLabel: job, replacement: "strimzi-kafka" }
        - { targetLabel: strimzi_io_cluster, replacement: "shop-odradek" }
        - { targetLabel: strimzi_io_name, replacement: "shop-odradek-kafka" }
        - { targetLabel: kubernetes_pod_name, sourceLabels: [__meta_kubernetes_pod_name] }
        - { targetLabel: container, replacement: kafka }
      metricRelabelings:
        - regex: kafka_server_raft_metrics_current_state_info;(.+)
          sourceLabels:
          - __name__
          - state
          targetLabel: current_state
        - regex: kafka_server_raft_metrics_(.+?)(?:_info)?
          replacement: kafka_server_raftmetrics_${1}
          sourceLabels:
          - __name__
          targetLabel: __name__
        - regex: kafka_server_broker_metadata_metrics_(.+)
          replacement: kafka_server_brokermetadatametrics_${1}
          sourceLabels:
          - __name__
          targetLabel: __name__
        - regex: (kafka_network_socketserver_networkprocessoravgidle)percent
          replacement: ${1}_percent
          sourceLabels:
          - __name__
          targetLabel: __name__
    - port: metrics
      interval: 15s
      basicAuth: { username: { name: "scraper", key: username }, password: { name: "scraper", key: password } }
      scheme: https
      tlsConfig:
        ca: { secret: { name: "controllers", key: ca.pem } }
        serverName: shop-odradek-controller-0.shop-odradek-controller.kafka.svc.cluster.local
      relabelings:
        - { action: keep, sourceLabels: [__meta_kubernetes_pod_label_app_kubernetes_io_component], regex: controller }
        - { targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name] }
        - { targetLabel: job, sourceLabels: [__meta_kubernetes_pod_label_app_kubernetes_io_component], replacement: "kafka-${1}" }
        - { targetLabel: env, replacement: "kafka/shop" }
      metricRelabelings:
        - regex: (kafka_(?:server_brokertopicmetrics|server_replicamanager|server_fetchsessioncache|network_requestmetrics|controller_controllerstats)_.+)_total
          replacement: ${1}persec
          sourceLabels:
          - __name__
          targetLabel: __name__
        - regex: kafka_server_socket_server_metrics_(.+)
          replacement: kafka_server_socketservermetrics_${1}
          sourceLabels:
          - __name__
          targetLabel: __name__
        - regex: (kafka_server_kafkarequesthandlerpool_requesthandleravgidle)_percent
          replacement: ${1}percent_oneminuterate
          sourceLabels:
          - __name__
          targetLabel: __name__
        - sourceLabels:
          - clientId
          targetLabel: clientid
        - sourceLabels:
          - logDirectory
          targetLabel: logdirectory
        - sourceLabels:
          - delayedOperation
          targetLabel: delayedoperation
        - action: labeldrop
          regex: clientId|logDirectory|delayedOperation
    - port: metrics
      interval: 15s
      basicAuth: { username: { name: "scraper", key: username }, password: { name: "scraper", key: password } }
      scheme: https
      tlsConfig:
        ca: { secret: { name: "brokers", key: ca.pem } }
        serverName: shop-odradek-broker-0.shop-odradek-broker.kafka.svc.cluster.local
      relabelings:
        - { action: keep, sourceLabels: [__meta_kubernetes_pod_label_app_kubernetes_io_component], regex: broker }
        - { targetLabel: job, replacement: "odradek/kafka/shop" }
        - { targetLabel: role, sourceLabels: [__meta_kubernetes_pod_label_app_kubernetes_io_component] }
        - { targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name] }
    - port: metrics
      interval: 15s
      basicAuth: { username: { name: "scraper", key: username }, password: { name: "scraper", key: password } }
      scheme: https
      tlsConfig:
        ca: { secret: { name: "brokers", key: ca.pem } }
        serverName: shop-odradek-broker-0.shop-odradek-broker.kafka.svc.cluster.local
      relabelings:
        - { action: keep, sourceLabels: [__meta_kubernetes_pod_label_app_kubernetes_io_component], regex: broker }
        - { targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name] }
        - { targetLabel: job, replacement: "strimzi-kafka" }
        - { targetLabel: strimzi_io_cluster, replacement: "shop-odradek" }
        - { targetLabel: strimzi_io_name, replacement: "shop-odradek-kafka" }
        - { targetLabel: kubernetes_pod_name, sourceLabels: [__meta_kubernetes_pod_name] }
        - { targetLabel: container, replacement: kafka }
      metricRelabelings:
        - regex: kafka_server_raft_metrics_current_state_info;(.+)
          sourceLabels:
          - __name__
          - state
          targetLabel: current_state
        - regex: kafka_server_raft_metrics_(.+?)(?:_info)?
          replacement: kafka_server_raftmetrics_${1}
          sourceLabels:
          - __name__
          targetLabel: __name__
        - regex: kafka_server_broker_metadata_metrics_(.+)
          replacement: kafka_server_brokermetadatametrics_${1}
          sourceLabels:
          - __name__
          targetLabel: __name__
        - regex: (kafka_network_socketserver_networkprocessoravgidle)percent
          replacement: ${1}_percent
          sourceLabels:
          - __name__
          targetLabel: __name__
    - port: metrics
      interval: 15s
      basicAuth: { username: { name: "scraper", key: username }, password: { name: "scraper", key: password } }
      scheme: https
      tlsConfig:
        ca: { secret: { name: "brokers", key: ca.pem } }
        serverName: shop-odradek-broker-0.shop-odradek-broker.kafka.svc.cluster.local
      relabelings:
        - { action: keep, sourceLabels: [__meta_kubernetes_pod_label_app_kubernetes_io_component], regex: broker }
        - { targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name] }
        - { targetLabel: job, sourceLabels: [__meta_kubernetes_pod_label_app_kubernetes_io_component], replacement: "kafka-${1}" }
        - { targetLabel: env, replacement: "kafka/shop" }
      metricRelabelings:
        - regex: (kafka_(?:server_brokertopicmetrics|server_replicamanager|server_fetchsessioncache|network_requestmetrics|controller_controllerstats)_.+)_total
          replacement: ${1}persec
          sourceLabels:
          - __name__
          targetLabel: __name__
        - regex: kafka_server_socket_server_metrics_(.+)
          replacement: kafka_server_socketservermetrics_${1}
          sourceLabels:
          - __name__
          targetLabel: __name__
        - regex: (kafka_server_kafkarequesthandlerpool_requesthandleravgidle)_percent
          replacement: ${1}percent_oneminuterate
          sourceLabels:
          - __name__
          targetLabel: __name__
        - sourceLabels:
          - clientId
          targetLabel: clientid
        - sourceLabels:
          - logDirectory
          targetLabel: logdirectory
        - sourceLabels:
          - delayedOperation
          targetLabel: delayedoperation
        - action: labeldrop
          regex: clientId|logDirectory|delayedOperation
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: "shop-odradek-check"
  namespace: "kafka"
  labels:
    app.kubernetes.io/name: odradek
    app.kubernetes.io/instance: "shop"
    app.kubernetes.io/component: hook
  annotations: {"helm.sh/hook":"pre-upgrade,pre-rollback","helm.sh/hook-delete-policy":"before-hook-creation,hook-succeeded","helm.sh/hook-weight":"-1"}
automountServiceAccountToken: false
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: "shop-odradek-check"
  namespace: "kafka"
  labels:
    app.kubernetes.io/name: odradek
    app.kubernetes.io/instance: "shop"
    app.kubernetes.io/component: hook
  annotations: {"helm.sh/hook":"pre-upgrade,pre-rollback","helm.sh/hook-delete-policy":"before-hook-creation,hook-succeeded","helm.sh/hook-weight":"-1"}
data:
  plan.json: '{"brokers":{"name":"shop-odradek-broker","replicas":1,"size":"50Gi"},"clusterId":"q1Sh-9_ISia_zwGINzRvyQ","controllers":{"name":"shop-odradek-controller","replicas":1,"size":"5Gi"},"fixed":{"brokers.storage.className":"fast","clusterDomain":"cluster.local","clusterId":"q1Sh-9_ISia_zwGINzRvyQ","controllers.replicas":"1","controllers.storage.className":"-","security.enabled":"true"},"record":"shop-odradek-fixed","version":1}'
  client.properties: "security.protocol=SSL\nconfig.providers=env\nconfig.providers.env.class=org.apache.kafka.common.config.provider.EnvVarConfigProvider\nssl.keystore.type=PEM\nssl.keystore.location=${env:KAFKA_SSL_KEYSTORE_LOCATION}\nssl.truststore.type=PEM\nssl.truststore.location=/etc/odradek/tls/ca.pem\n"
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: "shop-odradek-check"
  namespace: "kafka"
  labels:
    app.kubernetes.io/name: odradek
    app.kubernetes.io/instance: "shop"
    app.kubernetes.io/component: hook
  annotations: {"helm.sh/hook":"pre-upgrade,pre-rollback","helm.sh/hook-delete-policy":"before-hook-creation,hook-succeeded","helm.sh/hook-weight":"-1"}
rules:
  - { apiGroups: [""], resources: [configmaps], verbs: [get], resourceNames: [shop-odradek-fixed] }
  - { apiGroups: [apps], resources: [statefulsets], verbs: [get, delete], resourceNames: [shop-odradek-controller, shop-odradek-broker] }
  - { apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get, patch], resourceNames: ["data-shop-odradek-controller-0","data-shop-odradek-broker-0"] }
  - { apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get], resourceNames: [data-shop-odradek-broker-1] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: "shop-odradek-check"
  namespace: "kafka"
  labels:
    app.kubernetes.io/name: odradek
    app.kubernetes.io/instance: "shop"
    app.kubernetes.io/component: hook
  annotations: {"helm.sh/hook":"pre-upgrade,pre-rollback","helm.sh/hook-delete-policy":"before-hook-creation,hook-succeeded","helm.sh/hook-weight":"-1"}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: shop-odradek-check }
subjects: [{ kind: ServiceAccount, name: shop-odradek-check, namespace: "kafka" }]
---
apiVersion: batch/v1
kind: Job
metadata:
  name: "shop-odradek-apply"
  namespace: "kafka"
  labels:
    app.kubernetes.io/name: odradek
    app.kubernetes.io/instance: "shop"
    app.kubernetes.io/component: hook
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-delete-policy: before-hook-creation
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 2
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels:
        app.kubernetes.io/component: hook
        app.kubernetes.io/instance: shop
        app.kubernetes.io/name: odradek
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext: {"fsGroup":1000,"fsGroupChangePolicy":"OnRootMismatch","runAsGroup":1000,"runAsNonRoot":true,"runAsUser":1000,"seccompProfile":{"type":"RuntimeDefault"}}
      imagePullSecrets:
        - name: "registry"
      restartPolicy: Never
      containers:
        - name: apply
          image: "registry.example.org/odradek:VERSION"
          imagePullPolicy: IfNotPresent
          securityContext: {"allowPrivilegeEscalation":false,"capabilities":{"drop":["ALL"]},"readOnlyRootFilesystem":true}
          resources: {"requests":{"cpu":"50m","memory":"64Mi"}}
          terminationMessagePolicy: FallbackToLogsOnError
          command: ["odradek","cluster","apply","/etc/odradek/config/cluster.yaml","--timeout=60","--prune=configs"]
          env:
            - { name: ODRADEK_BOOTSTRAP, value: "shop-odradek-broker.kafka.svc.cluster.local:9091" }
            - { name: ODRADEK_ADMIN, value: "shop-odradek-controller-0.shop-odradek-controller.kafka.svc.cluster.local:9093" }
            - { name: ODRADEK_COMMAND_CONFIG, value: /etc/odradek/config/client.properties }
            - { name: KAFKA_SSL_KEYSTORE_LOCATION, value: "/etc/odradek/tls/controller-9000.pem" }
          volumeMounts:
            - { name: config, mountPath: /etc/odradek/config, readOnly: true }
            - { name: tls, mountPath: /etc/odradek/tls, readOnly: true }
      initContainers:
        - name: wait
          image: "registry.example.org/odradek:VERSION"
          imagePullPolicy: IfNotPresent
          securityContext: {"allowPrivilegeEscalation":false,"capabilities":{"drop":["ALL"]},"readOnlyRootFilesystem":true}
          resources: {"requests":{"cpu":"50m","memory":"64Mi"}}
          terminationMessagePolicy: FallbackToLogsOnError
          command: ["odradek","broker","wait","--count=1","--timeout=1800"]
          env:
            - { name: ODRADEK_BOOTSTRAP, value: "shop-odradek-broker.kafka.svc.cluster.local:9091" }
            - { name: ODRADEK_ADMIN, value: "shop-odradek-controller-0.shop-odradek-controller.kafka.svc.cluster.local:9093" }
            - { name: ODRADEK_COMMAND_CONFIG, value: /etc/odradek/config/client.properties }
            - { name: KAFKA_SSL_KEYSTORE_LOCATION, value: "/etc/odradek/tls/controller-9000.pem" }
          volumeMounts:
            - { name: config, mountPath: /etc/odradek/config, readOnly: true }
            - { name: tls, mountPath: /etc/odradek/tls, readOnly: true }
      volumes:
        - { name: config, configMap: { name: shop-odradek-apply } }
        - { name: tls, secret: { secretName: "controllers" } }
---
apiVersion: batch/v1
kind: Job
metadata:
  name: "shop-odradek-check-upgrade"
  namespace: "kafka"
  labels:
    app.kubernetes.io/name: odradek
    app.kubernetes.io/instance: "shop"
    app.kubernetes.io/component: hook
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels:
        app.kubernetes.io/component: hook
        app.kubernetes.io/instance: shop
        app.kubernetes.io/name: odradek
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext: {"fsGroup":1000,"fsGroupChangePolicy":"OnRootMismatch","runAsGroup":1000,"runAsNonRoot":true,"runAsUser":1000,"seccompProfile":{"type":"RuntimeDefault"}}
      imagePullSecrets:
        - name: "registry"
      restartPolicy: Never
      serviceAccountName: shop-odradek-check
      containers:
        - name: check
          image: "registry.example.org/odradek:VERSION"
          imagePullPolicy: IfNotPresent
          securityContext: {"allowPrivilegeEscalation":false,"capabilities":{"drop":["ALL"]},"readOnlyRootFilesystem":true}
          resources: {"requests":{"cpu":"50m","memory":"64Mi"}}
          terminationMessagePolicy: FallbackToLogsOnError
          command: [odradek, pod, check, --plan=/etc/odradek/config/plan.json, --timeout=60]
          env:
            - { name: ODRADEK_BOOTSTRAP, value: "shop-odradek-broker.kafka.svc.cluster.local:9091" }
            - { name: ODRADEK_ADMIN, value: "shop-odradek-controller-0.shop-odradek-controller.kafka.svc.cluster.local:9093" }
            - { name: ODRADEK_COMMAND_CONFIG, value: /etc/odradek/config/client.properties }
            - { name: KAFKA_SSL_KEYSTORE_LOCATION, value: "/etc/odradek/tls/controller-9000.pem" }
          volumeMounts:
            - { name: config, mountPath: /etc/odradek/config, readOnly: true }
            - { name: account, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true }
            - { name: tls, mountPath: /etc/odradek/tls, readOnly: true }
      volumes:
        - { name: config, configMap: { name: shop-odradek-check } }
        - name: account
          projected:
            sources:
              - serviceAccountToken: { path: token, expirationSeconds: 3600 }
              - configMap: { name: kube-root-ca.crt, items: [{ key: ca.crt, path: ca.crt }] }
              - downwardAPI: { items: [{ path: namespace, fieldRef: { fieldPath: metadata.namespace } }] }
        - { name: tls, secret: { secretName: "controllers" } }
---
apiVersion: batch/v1
kind: Job
metadata:
  name: "shop-odradek-check-rollback"
  namespace: "kafka"
  labels:
    app.kubernetes.io/name: odradek
    app.kubernetes.io/instance: "shop"
    app.kubernetes.io/component: hook
  annotations:
    helm.sh/hook: pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels:
        app.kubernetes.io/component: hook
        app.kubernetes.io/instance: shop
        app.kubernetes.io/name: odradek
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext: {"fsGroup":1000,"fsGroupChangePolicy":"OnRootMismatch","runAsGroup":1000,"runAsNonRoot":true,"runAsUser":1000,"seccompProfile":{"type":"RuntimeDefault"}}
      imagePullSecrets:
        - name: "registry"
      restartPolicy: Never
      serviceAccountName: shop-odradek-check
      containers:
        - name: check
          image: "registry.example.org/odradek:VERSION"
          imagePullPolicy: IfNotPresent
          securityContext: {"allowPrivilegeEscalation":false,"capabilities":{"drop":["ALL"]},"readOnlyRootFilesystem":true}
          resources: {"requests":{"cpu":"50m","memory":"64Mi"}}
          terminationMessagePolicy: FallbackToLogsOnError
          command: [odradek, pod, check, --plan=/etc/odradek/config/plan.json, --timeout=60, --rollback]
          env:
            - { name: ODRADEK_BOOTSTRAP, value: "shop-odradek-broker.kafka.svc.cluster.local:9091" }
            - { name: ODRADEK_ADMIN, value: "shop-odradek-controller-0.shop-odradek-controller.kafka.svc.cluster.local:9093" }
            - { name: ODRADEK_COMMAND_CONFIG, value: /etc/odradek/config/client.properties }
            - { name: KAFKA_SSL_KEYSTORE_LOCATION, value: "/etc/odradek/tls/controller-9000.pem" }
          volumeMounts:
            - { name: config, mountPath: /etc/odradek/config, readOnly: true }
            - { name: account, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true }
            - { name: tls, mountPath: /etc/odradek/tls, readOnly: true }
      volumes:
        - { name: config, configMap: { name: shop-odradek-check } }
        - name: account
          projected:
            sources:
              - serviceAccountToken: { path: token, expirationSeconds: 3600 }
              - configMap: { name: kube-root-ca.crt, items: [{ key: ca.crt, path: ca.crt }] }
              - downwardAPI: { items: [{ path: namespace, fieldRef: { fieldPath: metadata.namespace } }] }
        - { name: tls, secret: { secretName: "controllers" } }
