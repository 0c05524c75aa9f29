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
    - from: [{"podSelector":{"matchLabels":{"app.kubernetes.io/instance":"shop","app.kubernetes.io/name":"odradek"}}}]
      ports: [{ port: 9093 }]
    - ports: [{ port: 9404 }]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: "shop-odradek-controller"
  namespace: "kafka"
  labels:
    app.kubernetes.io/name: odradek
    app.kubernetes.io/instance: "shop"
    app.kubernetes.io/component: controller
spec:
  maxUnavailable: 1
  selector: { matchLabels: {"app.kubernetes.io/component":"controller","app.kubernetes.io/instance":"shop","app.kubernetes.io/name":"odradek"} }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: "shop-odradek-broker"
  namespace: "kafka"
  labels:
    app.kubernetes.io/name: odradek
    app.kubernetes.io/instance: "shop"
    app.kubernetes.io/component: broker
spec:
  maxUnavailable: 1
  selector: { matchLabels: {"app.kubernetes.io/component":"broker","app.kubernetes.io/instance":"shop","app.kubernetes.io/name":"odradek"} }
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
automountServiceAccountToken: false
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
  brokers.storage.className: ""
  clusterDomain: cluster.local
  clusterId: ZTM0NDM2NDNiMjc5Mjk3YQ
  controllers.replicas: "3"
  controllers.storage.className: ""
  security.enabled: "false"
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
  server.properties: |
    process.roles=controller
    controller.quorum.voters=9000@shop-odradek-controller-0.shop-odradek-controller.kafka.svc.cluster.local:9093,9001@shop-odradek-controller-1.shop-odradek-controller.kafka.svc.cluster.local:9093,9002@shop-odradek-controller-2.shop-odradek-controller.kafka.svc.cluster.local:9093
    controller.listener.names=CONTROLLER
    inter.broker.listener.name=INTERNAL
    odradek.metrics.listener=:9404
    listeners=CONTROLLER://:9093
    listener.security.protocol.map=CONTROLLER:PLAINTEXT,INTERNAL:PLAINTEXT
    metadata.log.dir=/var/lib/kafka/data/log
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
  server.properties: |
    process.roles=broker
    controller.quorum.voters=9000@shop-odradek-controller-0.shop-odradek-controller.kafka.svc.cluster.local:9093,9001@shop-odradek-controller-1.shop-odradek-controller.kafka.svc.cluster.local:9093,9002@shop-odradek-controller-2.shop-odradek-controller.kafka.svc.cluster.local:9093
    controller.listener.names=CONTROLLER
    inter.broker.listener.name=INTERNAL
    odradek.metrics.listener=:9404
    listeners=CLIENTS://:9092,INTERNAL://:9091
    listener.security.protocol.map=CONTROLLER:PLAINTEXT,INTERNAL:PLAINTEXT,CLIENTS:PLAINTEXT
    log.dirs=/var/lib/kafka/data/log
    odradek.controlled.shutdown.timeout.ms=60000
    replica.selector.class=org.apache.kafka.common.replica.RackAwareReplicaSelector
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  labels:
    app.kubernetes.io/component: broker
    app.kubernetes.io/instance: shop
    app.kubernetes.io/name: odradek
  name: odradek:kafka:shop-odradek
rules:
  - { apiGroups: [""], resources: [nodes], verbs: [get] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  labels:
    app.kubernetes.io/component: broker
    app.kubernetes.io/instance: shop
    app.kubernetes.io/name: odradek
  name: odradek:kafka:shop-odradek
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "odradek:kafka:shop-odradek" }
subjects: [{"kind":"ServiceAccount","name":"shop-odradek-broker","namespace":"kafka"}]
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
  replicas: 3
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
        checksum/config: 91d035d793767b5bc5185458f17cb9a25d6363b75f19ea6ce5abd27bd5f70c54
        prometheus.io/port: "9404"
        prometheus.io/scrape: "true"
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext: {"fsGroup":1000,"fsGroupChangePolicy":"OnRootMismatch","runAsGroup":1000,"runAsNonRoot":true,"runAsUser":1000,"seccompProfile":{"type":"RuntimeDefault"}}
      terminationGracePeriodSeconds: 30
      topologySpreadConstraints:
        - {"labelSelector":{"matchLabels":{"app.kubernetes.io/component":"controller","app.kubernetes.io/instance":"shop","app.kubernetes.io/name":"odradek"}},"maxSkew":1,"topologyKey":"topology.kubernetes.io/zone","whenUnsatisfiable":"ScheduleAnyway"}
        - {"labelSelector":{"matchLabels":{"app.kubernetes.io/component":"controller","app.kubernetes.io/instance":"shop","app.kubernetes.io/name":"odradek"}},"maxSkew":1,"topologyKey":"kubernetes.io/hostname","whenUnsatisfiable":"ScheduleAnyway"}
      containers:
        - name: controller
          image: "odradek:VERSION"
          imagePullPolicy: IfNotPresent
          securityContext: {"allowPrivilegeEscalation":false,"capabilities":{"drop":["ALL"]},"readOnlyRootFilesystem":true}
          resources: {"requests":{"cpu":"100m","memory":"256Mi"}}
          terminationMessagePolicy: FallbackToLogsOnError
          command: [odradek, container, --config=/etc/odradek/config/server.properties]
          env:
            - { name: POD_INDEX, valueFrom: { fieldRef: { fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']" } } }
            - { name: CLUSTER_ID, value: "ZTM0NDM2NDNiMjc5Mjk3YQ" }
            - { name: KAFKA_NODE_ID, value: "900$(POD_INDEX)" }
            - { name: ODRADEK_BOOTSTRAP, value: "shop-odradek-broker.kafka.svc.cluster.local:9091" }
            - { name: ODRADEK_ADMIN, value: "shop-odradek-controller-0.shop-odradek-controller.kafka.svc.cluster.local:9093,shop-odradek-controller-1.shop-odradek-controller.kafka.svc.cluster.local:9093,shop-odradek-controller-2.shop-odradek-controller.kafka.svc.cluster.local:9093" }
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
            successThreshold: 7
            periodSeconds: 5
          volumeMounts:
            - { name: data, mountPath: /var/lib/kafka/data }
            - { name: config, mountPath: /etc/odradek/config, readOnly: true }
      volumes:
        - { name: config, configMap: { name: shop-odradek-controller } }
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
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
  replicas: 3
  serviceName: shop-odradek-broker
  podManagementPolicy: Parallel
  selector: { matchLabels: {"app.kubernetes.io/component":"broker","app.kubernetes.io/instance":"shop","app.kubernetes.io/name":"odradek"} }
  template:
    metadata:
      labels:
        app.kubernetes.io/component: broker
        app.kubernetes.io/instance: shop
        app.kubernetes.io/name: odradek
      annotations:
        checksum/config: 361819ebfdc968255a4aa90321989b273a0c53a3b72babdb587e36bce36089f0
        prometheus.io/port: "9404"
        prometheus.io/scrape: "true"
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext: {"fsGroup":1000,"fsGroupChangePolicy":"OnRootMismatch","runAsGroup":1000,"runAsNonRoot":true,"runAsUser":1000,"seccompProfile":{"type":"RuntimeDefault"}}
      terminationGracePeriodSeconds: 120
      topologySpreadConstraints:
        - {"labelSelector":{"matchLabels":{"app.kubernetes.io/component":"broker","app.kubernetes.io/instance":"shop","app.kubernetes.io/name":"odradek"}},"maxSkew":1,"topologyKey":"topology.kubernetes.io/zone","whenUnsatisfiable":"ScheduleAnyway"}
        - {"labelSelector":{"matchLabels":{"app.kubernetes.io/component":"broker","app.kubernetes.io/instance":"shop","app.kubernetes.io/name":"odradek"}},"maxSkew":1,"topologyKey":"kubernetes.io/hostname","whenUnsatisfiable":"ScheduleAnyway"}
      serviceAccountName: shop-odradek-broker
      initContainers:
        - name: locate
          image: "odradek:VERSION"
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
            - --rack-label=topology.kubernetes.io/zone
          env:
            - { name: POD_INDEX, valueFrom: { fieldRef: { fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']" } } }
            - { name: NODE_NAME, valueFrom: { fieldRef: { fieldPath: spec.nodeName } } }
          volumeMounts:
            - { name: state, mountPath: /run/odradek }
            - { name: account, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true }
      containers:
        - name: broker
          image: "odradek:VERSION"
          imagePullPolicy: IfNotPresent
          securityContext: {"allowPrivilegeEscalation":false,"capabilities":{"drop":["ALL"]},"readOnlyRootFilesystem":true}
          resources: {"requests":{"cpu":"500m","memory":"1Gi"}}
          terminationMessagePolicy: FallbackToLogsOnError
          command: [odradek, pod, run, --config=/etc/odradek/config/server.properties, --state=/run/odradek]
          env:
            - { name: POD_INDEX, valueFrom: { fieldRef: { fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']" } } }
            - { name: CLUSTER_ID, value: "ZTM0NDM2NDNiMjc5Mjk3YQ" }
            - { name: KAFKA_NODE_ID, value: "$(POD_INDEX)" }
            - { name: KAFKA_ADVERTISED_LISTENERS, value: "CLIENTS://shop-odradek-broker-$(POD_INDEX).shop-odradek-broker.kafka.svc.cluster.local:9092,INTERNAL://shop-odradek-broker-$(POD_INDEX).shop-odradek-broker.kafka.svc.cluster.local:9091" }
            - { name: ODRADEK_BOOTSTRAP, value: "shop-odradek-broker-$(POD_INDEX).shop-odradek-broker.kafka.svc.cluster.local:9091" }
            - { name: ODRADEK_ADMIN, value: "shop-odradek-controller-0.shop-odradek-controller.kafka.svc.cluster.local:9093,shop-odradek-controller-1.shop-odradek-controller.kafka.svc.cluster.local:9093,shop-odradek-controller-2.shop-odradek-controller.kafka.svc.cluster.local:9093" }
          ports:
            - { name: internal, containerPort: 9091 }
            - { name: clients, containerPort: 9092 }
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
            exec: { command: [odradek, pod, ready, "--url=http://127.0.0.1:9404/ready", --state=/run/odradek, --wait-seconds=30, --timeout=10] }
            timeoutSeconds: 30
            failureThreshold: 2
            periodSeconds: 5
          volumeMounts:
            - { name: data, mountPath: /var/lib/kafka/data }
            - { name: config, mountPath: /etc/odradek/config, readOnly: true }
            - { name: state, mountPath: /run/odradek }
      volumes:
        - { name: config, configMap: { name: shop-odradek-broker } }
        - { name: state, emptyDir: { medium: Memory, sizeLimit: 1Mi } }
        - name: account
          projected:
            sources:
              - serviceAccountToken: { path: token, expirationSeconds: 3600 }
              - configMap: { name: kube-root-ca.crt, items: [{ key: ca.crt, path: ca.crt }] }
              - downwardAPI: { items: [{ path: namespace, fieldRef: { fieldPath: metadata.namespace } }] }
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: "50Gi" } }
