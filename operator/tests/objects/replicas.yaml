apiVersion: v1
kind: Secret
data:
  tls.crt: Y2VydGlmaWNhdGUgb2YgYXV0aG9yaXRpZXMK
  tls.key: a2V5IG9mIGF1dGhvcml0aWVzCg==
metadata:
  labels:
    app.kubernetes.io/component: broker
    app.kubernetes.io/managed-by: warren-operator
    app.kubernetes.io/name: warren-broker
    warrenmq.dev/messagequeue: orders
  name: orders-ca
  namespace: default
  ownerReferences:
  - apiVersion: warrenmq.dev/v1beta1
    controller: true
    kind: MessageQueue
    name: orders
    uid: 0b7e4b4e-2f7c-4b8f-9a53-2d1c7f3e6a10
type: kubernetes.io/tls
---
apiVersion: v1
kind: ConfigMap
data:
  ca.crt: |
    certificate of authorities
metadata:
  labels:
    app.kubernetes.io/component: broker
    app.kubernetes.io/managed-by: warren-operator
    app.kubernetes.io/name: warren-broker
    warrenmq.dev/messagequeue: orders
  name: orders-ca
  namespace: default
  ownerReferences:
  - apiVersion: warrenmq.dev/v1beta1
    controller: true
    kind: MessageQueue
    name: orders
    uid: 0b7e4b4e-2f7c-4b8f-9a53-2d1c7f3e6a10
---
apiVersion: v1
kind: Secret
data:
  ca.crt: Y2VydGlmaWNhdGUgb2YgYXV0aG9yaXRpZXMK
  host: b3JkZXJzLmRlZmF1bHQuc3Zj
  next-password: ""
  password: b3Blbi9zZXNhbWU=
  password-rotated-for: bW9uZGF5
  port: NTY3MQ==
  previous-password: bGV0IG1lIGlu
  previous-password-until: MzYwMA==
  provider: d2FycmVu
  type: cmFiYml0bXE=
  uri: >-
    YW1xcHM6Ly9kZWZhdWx0X3VzZXJfeDpvcGVuJTJGc2VzYW1lQG9yZGVycy5kZWZhdWx0LnN2Yzo1NjcxLyUyRg==
  username: ZGVmYXVsdF91c2VyX3g=
  virtual-host: Lw==
metadata:
  labels:
    app.kubernetes.io/component: broker
    app.kubernetes.io/managed-by: warren-operator
    app.kubernetes.io/name: warren-broker
    warrenmq.dev/messagequeue: orders
  name: orders-default-user
  namespace: default
  ownerReferences:
  - apiVersion: warrenmq.dev/v1beta1
    controller: true
    kind: MessageQueue
    name: orders
    uid: 0b7e4b4e-2f7c-4b8f-9a53-2d1c7f3e6a10
type: servicebinding.io/rabbitmq
---
apiVersion: v1
kind: Secret
data:
  ca.crt: Y2VydGlmaWNhdGUgb2YgYXV0aG9yaXRpZXMK
  tls.crt: Y2VydGlmaWNhdGUgbGVhZgo=
  tls.key: a2V5IGxlYWYK
metadata:
  labels:
    app.kubernetes.io/component: broker
    app.kubernetes.io/managed-by: warren-operator
    app.kubernetes.io/name: warren-broker
    warrenmq.dev/messagequeue: orders
  name: orders-tls
  namespace: default
  ownerReferences:
  - apiVersion: warrenmq.dev/v1beta1
    controller: true
    kind: MessageQueue
    name: orders
    uid: 0b7e4b4e-2f7c-4b8f-9a53-2d1c7f3e6a10
type: kubernetes.io/tls
---
apiVersion: v1
kind: Secret
data:
  ca.crt: Y2VydGlmaWNhdGUgb2YgYXV0aG9yaXRpZXMK
  ca.key: a2V5IG9mIGF1dGhvcml0aWVzCg==
  tls.crt: Y2VydGlmaWNhdGUgbGVhZgo=
  tls.key: a2V5IGxlYWYK
metadata:
  labels:
    app.kubernetes.io/component: broker
    app.kubernetes.io/managed-by: warren-operator
    app.kubernetes.io/name: warren-broker
    warrenmq.dev/messagequeue: orders
  name: orders-nodes-tls
  namespace: default
  ownerReferences:
  - apiVersion: warrenmq.dev/v1beta1
    controller: true
    kind: MessageQueue
    name: orders
    uid: 0b7e4b4e-2f7c-4b8f-9a53-2d1c7f3e6a10
type: kubernetes.io/tls
---
apiVersion: v1
kind: ConfigMap
data:
  orders-0.toml: |
    data_dir = "/var/lib/warren"

    [listeners]
    amqp = []
    amqps = ["0.0.0.0:5671"]
    management_https = ["0.0.0.0:15671"]
    metrics = "0.0.0.0:15692"

    [tls]
    certificate = "/etc/warren-tls/tls.crt"
    key = "/etc/warren-tls/tls.key"

    [default_user]
    name_file = "/etc/warren/default-user/username"
    password_file = "/etc/warren/default-user/password"
    next_password_file = "/etc/warren/default-user/next-password"
    previous_password_file = "/etc/warren/default-user/previous-password"
    previous_password_until_file = "/etc/warren/default-user/previous-password-until"

    # A running broker takes what follows without a restart.
    [cluster]
    listen = "0.0.0.0:5680"
    nodes = ["orders-0.orders-nodes.default.svc:5680", "orders-1.orders-nodes.default.svc:5680", "orders-2.orders-nodes.default.svc:5680"]
    bootstrap = true
    certificate = "/etc/warren-nodes/tls.crt"
    key = "/etc/warren-nodes/tls.key"
    ca = "/etc/warren-nodes/ca.crt"
  orders-1.toml: |
    data_dir = "/var/lib/warren"

    [listeners]
    amqp = []
    amqps = ["0.0.0.0:5671"]
    management_https = ["0.0.0.0:15671"]
    metrics = "0.0.0.0:15692"

    [tls]
    certificate = "/etc/warren-tls/tls.crt"
    key = "/etc/warren-tls/tls.key"

    [default_user]
    name_file = "/etc/warren/default-user/username"
    password_file = "/etc/warren/default-user/password"
    next_password_file = "/etc/warren/default-user/next-password"
    previous_password_file = "/etc/warren/default-user/previous-password"
    previous_password_until_file = "/etc/warren/default-user/previous-password-until"

    # A running broker takes what follows without a restart.
    [cluster]
    listen = "0.0.0.0:5680"
    nodes = ["orders-0.orders-nodes.default.svc:5680", "orders-1.orders-nodes.default.svc:5680", "orders-2.orders-nodes.default.svc:5680"]
    bootstrap = false
    certificate = "/etc/warren-nodes/tls.crt"
    key = "/etc/warren-nodes/tls.key"
    ca = "/etc/warren-nodes/ca.crt"
  orders-2.toml: |
    data_dir = "/var/lib/warren"

    [listeners]
    amqp = []
    amqps = ["0.0.0.0:5671"]
    management_https = ["0.0.0.0:15671"]
    metrics = "0.0.0.0:15692"

    [tls]
    certificate = "/etc/warren-tls/tls.crt"
    key = "/etc/warren-tls/tls.key"

    [default_user]
    name_file = "/etc/warren/default-user/username"
    password_file = "/etc/warren/default-user/password"
    next_password_file = "/etc/warren/default-user/next-password"
    previous_password_file = "/etc/warren/default-user/previous-password"
    previous_password_until_file = "/etc/warren/default-user/previous-password-until"

    # A running broker takes what follows without a restart.
    [cluster]
    listen = "0.0.0.0:5680"
    nodes = ["orders-0.orders-nodes.default.svc:5680", "orders-1.orders-nodes.default.svc:5680", "orders-2.orders-nodes.default.svc:5680"]
    bootstrap = false
    certificate = "/etc/warren-nodes/tls.crt"
    key = "/etc/warren-nodes/tls.key"
    ca = "/etc/warren-nodes/ca.crt"
metadata:
  labels:
    app.kubernetes.io/component: broker
    app.kubernetes.io/managed-by: warren-operator
    app.kubernetes.io/name: warren-broker
    warrenmq.dev/messagequeue: orders
  name: orders-config
  namespace: default
  ownerReferences:
  - apiVersion: warrenmq.dev/v1beta1
    controller: true
    kind: MessageQueue
    name: orders
    uid: 0b7e4b4e-2f7c-4b8f-9a53-2d1c7f3e6a10
---
apiVersion: v1
kind: Service
metadata:
  labels:
    app.kubernetes.io/component: broker
    app.kubernetes.io/managed-by: warren-operator
    app.kubernetes.io/name: warren-broker
    warrenmq.dev/messagequeue: orders
  name: orders-nodes
  namespace: default
  ownerReferences:
  - apiVersion: warrenmq.dev/v1beta1
    controller: true
    kind: MessageQueue
    name: orders
    uid: 0b7e4b4e-2f7c-4b8f-9a53-2d1c7f3e6a10
spec:
  clusterIP: None
  ports:
  - appProtocol: tcp
    name: amqps
    port: 5671
    protocol: TCP
    targetPort: amqps
  - appProtocol: https
    name: management-tls
    port: 15671
    protocol: TCP
    targetPort: management-tls
  - appProtocol: http
    name: metrics
    port: 15692
    protocol: TCP
    targetPort: metrics
  - appProtocol: tcp
    name: nodes
    port: 5680
    protocol: TCP
    targetPort: nodes
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: warren-broker
    warrenmq.dev/messagequeue: orders
---
apiVersion: v1
kind: Service
metadata:
  labels:
    app.kubernetes.io/component: broker
    app.kubernetes.io/managed-by: warren-operator
    app.kubernetes.io/name: warren-broker
    warrenmq.dev/messagequeue: orders
  name: orders
  namespace: default
  ownerReferences:
  - apiVersion: warrenmq.dev/v1beta1
    controller: true
    kind: MessageQueue
    name: orders
    uid: 0b7e4b4e-2f7c-4b8f-9a53-2d1c7f3e6a10
spec:
  ports:
  - appProtocol: tcp
    name: amqps
    port: 5671
    protocol: TCP
    targetPort: amqps
  selector:
    app.kubernetes.io/name: warren-broker
    warrenmq.dev/messagequeue: orders
  type: ClusterIP
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  labels:
    app.kubernetes.io/component: broker
    app.kubernetes.io/managed-by: warren-operator
    app.kubernetes.io/name: warren-broker
    warrenmq.dev/messagequeue: orders
  name: orders
  namespace: default
  ownerReferences:
  - apiVersion: warrenmq.dev/v1beta1
    controller: true
    kind: MessageQueue
    name: orders
    uid: 0b7e4b4e-2f7c-4b8f-9a53-2d1c7f3e6a10
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: warren-broker
      warrenmq.dev/messagequeue: orders
  unhealthyPodEvictionPolicy: IfHealthyBudget
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  labels:
    app.kubernetes.io/component: broker
    app.kubernetes.io/managed-by: warren-operator
    app.kubernetes.io/name: warren-broker
    warrenmq.dev/messagequeue: orders
  name: orders
  namespace: default
  ownerReferences:
  - apiVersion: warrenmq.dev/v1beta1
    controller: true
    kind: MessageQueue
    name: orders
    uid: 0b7e4b4e-2f7c-4b8f-9a53-2d1c7f3e6a10
spec:
  ingress:
  - from:
    - podSelector: {}
    - podSelector:
        matchLabels:
          warrenmq.dev/connect: orders
    ports:
    - port: amqps
      protocol: TCP
  - from:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: warren
      podSelector:
        matchLabels:
          app.kubernetes.io/component: operator
    ports:
    - port: management-tls
      protocol: TCP
  - from:
    - namespaceSelector: {}
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: warren
      podSelector:
        matchLabels:
          app.kubernetes.io/component: operator
    ports:
    - port: metrics
      protocol: TCP
  - from:
    - podSelector:
        matchLabels:
          app.kubernetes.io/name: warren-broker
          warrenmq.dev/messagequeue: orders
    ports:
    - port: nodes
      protocol: TCP
  podSelector:
    matchLabels:
      app.kubernetes.io/name: warren-broker
      warrenmq.dev/messagequeue: orders
  policyTypes:
  - Ingress
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  annotations:
    warrenmq.dev/operator: warren/warren
    warrenmq.dev/release: 0.1.0 with warrenmq/broker:test
    warrenmq.dev/request: 08ac093229442205
  labels:
    app.kubernetes.io/component: broker
    app.kubernetes.io/managed-by: warren-operator
    app.kubernetes.io/name: warren-broker
    warrenmq.dev/messagequeue: orders
  name: orders
  namespace: default
  ownerReferences:
  - apiVersion: warrenmq.dev/v1beta1
    controller: true
    kind: MessageQueue
    name: orders
    uid: 0b7e4b4e-2f7c-4b8f-9a53-2d1c7f3e6a10
spec:
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  podManagementPolicy: Parallel
  replicas: 3
  selector:
    matchLabels:
      app.kubernetes.io/name: warren-broker
      warrenmq.dev/messagequeue: orders
  serviceName: orders-nodes
  template:
    metadata:
      annotations:
        warrenmq.dev/config-hash: fc95506910591d0d
      labels:
        app.kubernetes.io/component: broker
        app.kubernetes.io/managed-by: warren-operator
        app.kubernetes.io/name: warren-broker
        warrenmq.dev/messagequeue: orders
    spec:
      automountServiceAccountToken: false
      containers:
      - args:
        - serve
        - --config
        - /etc/warren/$(POD_NAME).toml
        command:
        - /warren
        env:
        - name: WARREN_DEFAULTS
          value: host
        - name: POD_NAME
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
        image: warrenmq/broker:test
        livenessProbe:
          failureThreshold: 3
          httpGet:
            path: /livez
            port: metrics
          periodSeconds: 10
          timeoutSeconds: 5
        name: broker
        ports:
        - containerPort: 5671
          name: amqps
          protocol: TCP
        - containerPort: 15671
          name: management-tls
          protocol: TCP
        - containerPort: 15692
          name: metrics
          protocol: TCP
        - containerPort: 5680
          name: nodes
          protocol: TCP
        readinessProbe:
          failureThreshold: 3
          httpGet:
            path: /readyz
            port: metrics
          periodSeconds: 2
          timeoutSeconds: 5
        resources:
          requests:
            cpu: 50m
            memory: 64Mi
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
        startupProbe:
          failureThreshold: 600
          httpGet:
            path: /startupz
            port: metrics
          periodSeconds: 1
          timeoutSeconds: 5
        terminationMessagePolicy: FallbackToLogsOnError
        volumeMounts:
        - mountPath: /var/lib/warren
          name: data
        - mountPath: /etc/warren
          name: config
          readOnly: true
        - mountPath: /etc/warren-nodes
          name: nodes
          readOnly: true
        - mountPath: /etc/warren-tls
          name: tls
          readOnly: true
      enableServiceLinks: false
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      serviceAccountName: default
      terminationGracePeriodSeconds: 30
      topologySpreadConstraints:
      - labelSelector:
          matchLabels:
            app.kubernetes.io/name: warren-broker
            warrenmq.dev/messagequeue: orders
        maxSkew: 1
        topologyKey: topology.kubernetes.io/zone
        whenUnsatisfiable: ScheduleAnyway
      - labelSelector:
          matchLabels:
            app.kubernetes.io/name: warren-broker
            warrenmq.dev/messagequeue: orders
        maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: ScheduleAnyway
      volumes:
      - name: config
        projected:
          sources:
          - configMap:
              name: orders-config
          - secret:
              items:
              - key: username
                mode: 288
                path: default-user/username
              - key: password
                mode: 288
                path: default-user/password
              - key: next-password
                mode: 288
                path: default-user/next-password
              - key: previous-password
                mode: 288
                path: default-user/previous-password
              - key: previous-password-until
                mode: 288
                path: default-user/previous-password-until
              name: orders-default-user
      - name: tls
        projected:
          sources:
          - secret:
              items:
              - key: tls.crt
                mode: 288
                path: tls.crt
              - key: tls.key
                mode: 288
                path: tls.key
              name: orders-tls
      - name: nodes
        projected:
          sources:
          - secret:
              items:
              - key: tls.crt
                mode: 288
                path: tls.crt
              - key: tls.key
                mode: 288
                path: tls.key
              - key: ca.crt
                mode: 288
                path: ca.crt
              name: orders-nodes-tls
              optional: true
  updateStrategy:
    type: OnDelete
  volumeClaimTemplates:
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata:
      labels:
        app.kubernetes.io/component: broker
        app.kubernetes.io/managed-by: warren-operator
        app.kubernetes.io/name: warren-broker
        warrenmq.dev/messagequeue: orders
      name: data
    spec:
      accessModes:
      - ReadWriteOnce
      resources:
        requests:
          storage: 10Gi
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  labels:
    app.kubernetes.io/component: broker
    app.kubernetes.io/managed-by: warren-operator
    app.kubernetes.io/name: warren-broker
    warrenmq.dev/messagequeue: orders
  name: orders
  namespace: default
  ownerReferences:
  - apiVersion: warrenmq.dev/v1beta1
    controller: true
    kind: MessageQueue
    name: orders
    uid: 0b7e4b4e-2f7c-4b8f-9a53-2d1c7f3e6a10
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: warren-broker
      warrenmq.dev/messagequeue: orders
  jobLabel: app.kubernetes.io/name
  endpoints:
  - port: metrics
    path: /metrics
    interval: 30s
    relabelings:
    - action: replace
      targetLabel: messagequeue
      replacement: orders
  - port: metrics
    path: /metrics/detailed
    interval: 30s
    params:
      family:
      - queue_coarse_metrics
      - queue_metrics
      - queue_consumer_count
      - queue_delivery_metrics
    relabelings:
    - action: replace
      targetLabel: messagequeue
      replacement: orders
    - action: replace
      targetLabel: page
      replacement: detailed
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  labels:
    app.kubernetes.io/component: broker
    app.kubernetes.io/managed-by: warren-operator
    app.kubernetes.io/name: warren-broker
    warrenmq.dev/messagequeue: orders
  name: orders
  namespace: default
  ownerReferences:
  - apiVersion: warrenmq.dev/v1beta1
    controller: true
    kind: MessageQueue
    name: orders
    uid: 0b7e4b4e-2f7c-4b8f-9a53-2d1c7f3e6a10
spec:
  groups:
  - name: default/orders
    rules:
    - alert: BrokerDown
      expr: >-
        (min without(page) (up{job=~".*(warren|rabbitmq).*"}) == 0) and on(instance)
        up{namespace="default", service="orders-nodes"}
      for: 1m
      labels:
        messagequeue: orders
        namespace: default
        severity: critical
      annotations:
        summary: "MessageQueue default/orders: Prometheus can't scrape broker {{ $labels.pod }}. Check that the broker is running, and read its logs."
    - alert: BrokerHasNoPod
      expr: absent(up{namespace="default", service="orders-nodes"})
      for: 10m
      labels:
        messagequeue: orders
        namespace: default
        severity: critical
      annotations:
        summary: "MessageQueue default/orders: Prometheus has found no broker pod for 10 minutes. Run `kubectl describe messagequeue` to see why."
    - alert: VirtualHostFull
      expr: >-
        max without(instance, pod) (((warren_vhost_blocked > 0 and
        warren_vhost_max_stored_bytes) or (last_over_time((warren_vhost_blocked > 0 and
        warren_vhost_max_stored_bytes)[2m:30s]) unless on() {__name__=~"warren_vhost_.+", namespace="default",
        service="orders-nodes"})) and on(namespace, service)
        max_over_time(up{namespace="default", service="orders-nodes"}[10m]))
      for: 5m
      labels:
        messagequeue: orders
        namespace: default
        severity: warning
      annotations:
        summary: "MessageQueue default/orders: Virtual host '{{ $labels.vhost }}' has reached max-stored-bytes and rejects new messages. Consume or purge the backlog, or raise the limit."
    - alert: DeclarationsNotReady
      expr: >-
        max without(instance, pod) (((warren_vhost_declarations_not_ready > 0) or
        (last_over_time((warren_vhost_declarations_not_ready > 0)[2m:30s]) unless on()
        {__name__=~"warren_vhost_.+", namespace="default", service="orders-nodes"})) and
        on(namespace, service) max_over_time(up{namespace="default",
        service="orders-nodes"}[10m]))
      for: 5m
      labels:
        messagequeue: orders
        namespace: default
        severity: warning
      annotations:
        summary: "MessageQueue default/orders: A Queue or QueueAccess in namespace {{ $labels.vhost }} isn't ready. Run `kubectl get wq,wqa -o wide -n {{ $labels.vhost }}` to see why."
    - alert: SubscribedMessagesDropped
      expr: >-
        max without(instance, pod) ((time() -
        max_over_time(warren_vhost_last_dropped_copy_timestamp_seconds[10m]) < 600) and on(namespace, service)
        max_over_time(up{namespace="default", service="orders-nodes"}[10m]))
      labels:
        messagequeue: orders
        namespace: default
        severity: critical
      annotations:
        summary: "MessageQueue default/orders: Virtual host '{{ $labels.vhost }}' is at a limit and is losing messages that it subscribes to. Run `kubectl warren doctor` to see which limit."
    - alert: QueueHasNoConsumers
      expr: >-
        max without(instance, pod)
        ((((rabbitmq_detailed_queue_consumers{queue!~".+[.]dead-letters"} == 0) and on(instance, vhost, queue)
        (rabbitmq_detailed_queue_messages_ready > 0) unless on(instance, vhost, queue) (warren_queue_needs_consumers ==
        0)) or
        (last_over_time(((rabbitmq_detailed_queue_consumers{queue!~".+[.]dead-letters"} == 0) and on(instance, vhost, queue)
        (rabbitmq_detailed_queue_messages_ready > 0) unless on(instance, vhost, queue) (warren_queue_needs_consumers ==
        0))[2m:30s]) unless on() rabbitmq_detailed_queue_messages{namespace="default",
        service="orders-nodes"})) and on(namespace, service)
        max_over_time(up{namespace="default", service="orders-nodes"}[10m]))
      for: 10m
      labels:
        messagequeue: orders
        namespace: default
        severity: warning
      annotations:
        summary: "MessageQueue default/orders: Queue '{{ $labels.queue }}' in virtual host '{{ $labels.vhost }}' has had messages but no consumers for 10 minutes. Check that its workers are running and can connect."
    - alert: QueueHasDeadLetters
      expr: >-
        max without(instance, pod)
        (((rabbitmq_detailed_queue_messages_ready{queue=~".+[.]dead-letters"} > 0) or
        (last_over_time((rabbitmq_detailed_queue_messages_ready{queue=~".+[.]dead-letters"} > 0)[2m:30s]) unless on()
        rabbitmq_detailed_queue_messages{namespace="default", service="orders-nodes"})) and on(namespace, service)
        max_over_time(up{namespace="default", service="orders-nodes"}[10m]))
      for: 10m
      labels:
        messagequeue: orders
        namespace: default
        severity: warning
      annotations:
        summary: "MessageQueue default/orders: Queue '{{ $labels.queue }}' in virtual host '{{ $labels.vhost }}' contains dead letters. Inspect them with `kubectl warren peek`, and retry them with `kubectl warren replay`."
