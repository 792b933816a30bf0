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
  metrics-token: bGV0IG1lIGNvdW50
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
kind: ServiceAccount
automountServiceAccountToken: false
metadata:
  annotations:
    eks.amazonaws.com/role-arn: arn:aws:iam::111122223333:role/orders-backup
  labels:
    app.kubernetes.io/component: broker
    app.kubernetes.io/managed-by: warren-operator
    app.kubernetes.io/name: warren-broker
    warrenmq.dev/messagequeue: orders
  name: orders-broker
  namespace: default
  ownerReferences:
  - apiVersion: warrenmq.dev/v1beta1
    controller: true
    kind: MessageQueue
    name: orders
    uid: 0b7e4b4e-2f7c-4b8f-9a53-2d1c7f3e6a10
---
apiVersion: v1
kind: ConfigMap
data:
  authorities-7082adf5674fad13.crt: |
    -----BEGIN CERTIFICATE-----
    MIIBlDCCATmgAwIBAgIUSnUQh5yHNpT2To3ny9UVKX0z2T4wCgYIKoZIzj0EAwIw
    HjEcMBoGA1UEAwwTQ29ycG9yYXRlIGF1dGhvcml0eTAgFw0yNjEyMTgxOTIwMjNa
    GA8yMTI2MTEyNDE5MjAyM1owHjEcMBoGA1UEAwwTQ29ycG9yYXRlIGF1dGhvcml0
    eTBZMBMGByqGSM49AgEGCCqGSM49AwEHA0IABA3N8/KiYNfo1klzYZ/trzR8THP/
    cDQoE4d13l2cPvbx7URpo517+Sp56+qUhk+bxOp8CuQ92YA47MxMc2f5lzajUzBR
    MB0GA1UdDgQWBBQRdEBktHHWGfMZBRRkRoynggCWRjAfBgNVHSMEGDAWgBQRdEBk
    tHHWGfMZBRRkRoynggCWRjAPBgNVHRMBAf8EBTADAQH/MAoGCCqGSM49BAMCA0kA
    MEYCIQCNIxs6xSCD9UzlhNxf7tTLwLa0ftsxOqAXvihyzN2R4QIhAK8o3b2hXGbE
    v5Ey/F+424mkgTdfQcK6N9M8LoSLY6M1
    -----END CERTIFICATE-----
  orders-0.toml: |
    data_dir = "/var/lib/warren"
    heartbeat_seconds = 30
    max_header_bytes = 65536
    max_message_bytes = 33554432
    rabbitmq_compatibility = "4.3"

    [listeners]
    amqp = ["[::]:5672"]
    amqps = ["[::]:5671"]
    management_https = ["[::]:15671"]
    metrics = "[::]:15692"

    [tls]
    certificate = "/etc/warren-tls/tls.crt"
    key = "/etc/warren-tls/tls.key"
    ca = "/etc/warren/client-ca.crt"
    client_certificates = "optional"
    crl = "/etc/warren/client-crl.pem"
    login_from = "common_name"
    min_version = "1.3"

    [default_user]
    name_file = "/etc/warren/default-user/username"
    password_file = "/etc/warren/default-user/password"
    next_password_file = "/etc/warren/default-user/next-password"
    previous_password_file = "/etc/warren/default-user/previous-password"
    previous_password_until_file = "/etc/warren/default-user/previous-password-until"

    [metrics]
    token_file = "/etc/warren/default-user/metrics-token"

    [accept]
    per_second = 500
    per_second_and_source = 50
    proxy_sources = ["192.0.2.0/24"]
    unlimited_sources = ["10.0.0.0/8"]

    [limits]
    exchange_bindings = 10000
    permissions = 2000
    topology_bytes = 134217728
    user_bytes_per_second = 104857600
    user_channels = 10000
    user_connections = 1000
    users = 1000
    vhost_bindings = 100000
    vhost_connections = 5000
    vhost_exchanges = 1000
    vhost_policies = 100
    vhost_queues = 10000
    vhosts = 100

    [log]
    checkpoint_bytes = 67108864
    quarantine = ["3:1234:9f3a01c2"]
    segment_bytes = 67108864

    [logging]
    filter = "info,warren=debug"
    format = "json"

    [management]
    cors_origins = ["https://admin.example.com"]
    path_prefix = "/rabbitmq"
    requests_per_second = 500

    [memory]
    high_watermark = 0.5

    [shutdown]
    grace_seconds = 40

    [telemetry.traces]
    allow_http = false
    ca = "/etc/warren/traces-ca.crt"
    endpoint = "https://collector.example.com:4318/v1/traces"
    one_in = 10

    [backup]
    credentials = "/etc/warren-backup"
    destination = "s3://company-backups/orders-2"
    full_backup_seconds = 259200
    if_exists = "restore"
    interval_seconds = 10
    retention_seconds = 1209600
    verify_seconds = 86400

    # A running broker takes what follows without a restart.
    [restore]
    credentials = "/etc/warren-restore"
    source = "s3://company-backups/orders"
    time = "2026-12-23T09:00:00Z"
    [[authentication.issuers]]
    issuer = "https://login.example.com/realms/shop"
    audience = "orders"
    jwks_uri = "https://login.example.com/realms/shop/keys"
    ca = "/etc/warren/authorities-7082adf5674fad13.crt"
    algorithms = ["RS256", "ES256"]
    username_claims = ["preferred_username", "sub"]
    rights = "scopes"
    additional_scopes_keys = ["realm_access.roles"]
    scope_prefix = "orders."
    resource_server_type = "rabbitmq"
    client_id = "warren-page"
    client_scope = "openid orders.tag:management"

    [authentication.issuers.scope_aliases]
    operator = ["orders.tag:administrator", "orders.read:*/*"]

    [authentication.kubernetes]
    audience = "orders.default.svc"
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
  annotations:
    example.com/team: orders
  labels:
    app.kubernetes.io/component: broker
    app.kubernetes.io/managed-by: warren-operator
    app.kubernetes.io/name: warren-broker
    example.com/exposed: "true"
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
  externalTrafficPolicy: Local
  ipFamilyPolicy: PreferDualStack
  ports:
  - appProtocol: tcp
    name: amqps
    nodePort: 30671
    port: 5671
    protocol: TCP
    targetPort: amqps
  - appProtocol: tcp
    name: amqp
    port: 5672
    protocol: TCP
    targetPort: amqp
  selector:
    app.kubernetes.io/name: warren-broker
    warrenmq.dev/messagequeue: orders
  type: NodePort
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
  unhealthyPodEvictionPolicy: AlwaysAllow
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
    - namespaceSelector:
        matchLabels:
          team: billing
    - ipBlock:
        cidr: 192.0.2.0/24
        except:
        - 192.0.2.9/32
    - podSelector:
        matchLabels:
          warrenmq.dev/connect: orders
    - namespaceSelector:
        matchLabels:
          messaging: "yes"
      podSelector:
        matchLabels:
          warrenmq.dev/connect: orders.default
    - namespaceSelector:
        matchLabels:
          messaging: "yes"
      podSelector:
        matchLabels:
          warrenmq.dev/connect: orders
          warrenmq.dev/connect-namespace: default
    ports:
    - port: amqps
      protocol: TCP
  - from:
    - podSelector: {}
    - namespaceSelector:
        matchLabels:
          team: billing
    - ipBlock:
        cidr: 192.0.2.0/24
        except:
        - 192.0.2.9/32
    - podSelector:
        matchLabels:
          warrenmq.dev/connect: orders
    - namespaceSelector:
        matchLabels:
          messaging: "yes"
      podSelector:
        matchLabels:
          warrenmq.dev/connect: orders.default
    - namespaceSelector:
        matchLabels:
          messaging: "yes"
      podSelector:
        matchLabels:
          warrenmq.dev/connect: orders
          warrenmq.dev/connect-namespace: default
    ports:
    - port: amqp
      protocol: TCP
  - from:
    - namespaceSelector:
        matchLabels:
          team: operations
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: warren
      podSelector:
        matchLabels:
          app.kubernetes.io/component: operator
    - namespaceSelector:
        matchLabels:
          messaging: "yes"
      podSelector:
        matchLabels:
          warrenmq.dev/relay: orders
    ports:
    - port: management-tls
      protocol: TCP
  - from:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: monitoring
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: warren
      podSelector:
        matchLabels:
          app.kubernetes.io/component: operator
    ports:
    - port: metrics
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
    warrenmq.dev/release: "0.1.0"
    warrenmq.dev/request: a401f3b3198f2d90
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
  replicas: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: warren-broker
      warrenmq.dev/messagequeue: orders
  serviceName: orders-nodes
  template:
    metadata:
      annotations:
        example.com/backup: "true"
        warrenmq.dev/config-hash: 701e656cb0f8c1a3
        warrenmq.dev/service-account-hash: 4a7f124822729731
      labels:
        app.kubernetes.io/component: broker
        app.kubernetes.io/managed-by: warren-operator
        app.kubernetes.io/name: warren-broker
        cost-center: "4711"
        warrenmq.dev/messagequeue: orders
    spec:
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: warren-broker
              topologyKey: kubernetes.io/hostname
            weight: 100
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
        - name: AWS_REGION
          value: eu-west-1
        - name: AWS_ENDPOINT_URL
          valueFrom:
            configMapKeyRef:
              key: url
              name: object-store
        - name: AWS_SESSION_TOKEN
          valueFrom:
            secretKeyRef:
              key: token
              name: object-store
        image: warrenmq/broker:0.1.0
        imagePullPolicy: IfNotPresent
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
        - containerPort: 5672
          name: amqp
          protocol: TCP
        - containerPort: 15692
          name: metrics
          protocol: TCP
        - containerPort: 5680
          name: nodes
          protocol: TCP
        readinessProbe:
          failureThreshold: 6
          httpGet:
            path: /readyz
            port: metrics
          periodSeconds: 2
          timeoutSeconds: 5
        resources:
          limits:
            memory: 1Gi
          requests:
            cpu: 500m
            memory: 256Mi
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
        - mountPath: /var/run/secrets/kubernetes.io/serviceaccount
          name: account
          readOnly: true
        - mountPath: /etc/warren-backup
          name: backup
          readOnly: true
        - mountPath: /etc/warren-restore
          name: restore
          readOnly: true
        - mountPath: /mnt/key
          name: extra-key
          readOnly: true
        - mountPath: /mnt/settings
          name: extra-settings
          readOnly: true
        - mountPath: /mnt/vault
          name: extra-vault
          readOnly: true
        - mountPath: /mnt/identity
          name: extra-identity
          readOnly: true
      enableServiceLinks: false
      imagePullSecrets:
      - name: registry
      nodeSelector:
        kubernetes.io/os: linux
      priorityClassName: production
      runtimeClassName: gvisor
      securityContext:
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
        supplementalGroups:
        - 10002
      serviceAccountName: orders-broker
      terminationGracePeriodSeconds: 50
      tolerations:
      - effect: NoSchedule
        key: dedicated
        operator: Equal
        value: queues
      topologySpreadConstraints:
      - labelSelector:
          matchLabels:
            app.kubernetes.io/name: warren-broker
            warrenmq.dev/messagequeue: orders
        maxSkew: 1
        topologyKey: topology.kubernetes.io/zone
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
              - key: metrics-token
                mode: 288
                path: default-user/metrics-token
              name: orders-default-user
          - configMap:
              items:
              - key: ca.crt
                path: client-ca.crt
              name: corporate-ca
          - configMap:
              items:
              - key: crl.pem
                path: client-crl.pem
              name: corporate-ca
          - configMap:
              items:
              - key: ca.crt
                path: traces-ca.crt
              name: corporate-ca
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
      - name: account
        projected:
          sources:
          - serviceAccountToken:
              expirationSeconds: 3600
              path: token
          - configMap:
              items:
              - key: ca.crt
                path: ca.crt
              name: kube-root-ca.crt
      - name: backup
        projected:
          defaultMode: 288
          sources:
          - secret:
              name: backup-credentials
              optional: true
      - name: restore
        projected:
          defaultMode: 288
          sources:
          - secret:
              name: backup-credentials
              optional: true
      - name: extra-key
        projected:
          defaultMode: 288
          sources:
          - secret:
              name: object-store
      - name: extra-settings
        projected:
          defaultMode: 288
          sources:
          - configMap:
              name: object-store
      - csi:
          driver: secrets-store.csi.k8s.io
          readOnly: true
          volumeAttributes:
            secretProviderClass: vault
        name: extra-vault
      - name: extra-identity
        projected:
          defaultMode: 288
          sources:
          - serviceAccountToken:
              audience: sts.amazonaws.com
              expirationSeconds: 3600
              path: token
  updateStrategy:
    type: RollingUpdate
  volumeClaimTemplates:
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata:
      annotations:
        example.com/snapshots: daily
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
          storage: 20Gi
      storageClassName: standard
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  labels:
    app.kubernetes.io/component: broker
    app.kubernetes.io/managed-by: warren-operator
    app.kubernetes.io/name: warren-broker
    release: prometheus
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
    interval: 15s
    relabelings:
    - action: replace
      targetLabel: messagequeue
      replacement: orders
    authorization:
      credentials:
        name: orders-default-user
        key: metrics-token
  - port: metrics
    path: /metrics/detailed
    interval: 15s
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
    authorization:
      credentials:
        name: orders-default-user
        key: metrics-token
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  labels:
    app.kubernetes.io/component: broker
    app.kubernetes.io/managed-by: warren-operator
    app.kubernetes.io/name: warren-broker
    release: prometheus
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
        label_replace(max without(instance, pod) (((warren_vhost_blocked > 0 and
        warren_vhost_max_stored_bytes) or (last_over_time((warren_vhost_blocked > 0 and
        warren_vhost_max_stored_bytes)[2m:30s]) unless on() {__name__=~"warren_vhost_.+",
        namespace="default", service="orders-nodes"})) and on(namespace, service)
        max_over_time(up{namespace="default", service="orders-nodes"}[10m])) and on(vhost)
        max_over_time(warren_vhost_predeclared{namespace="default", service="orders-nodes"}[10m]),
        "namespace", "$1", "vhost", "(.+)") or (max without(instance, pod)
        (((warren_vhost_blocked > 0 and warren_vhost_max_stored_bytes) or
        (last_over_time((warren_vhost_blocked > 0 and warren_vhost_max_stored_bytes)[2m:30s]) unless on()
        {__name__=~"warren_vhost_.+", namespace="default", service="orders-nodes"})) and on(namespace,
        service) max_over_time(up{namespace="default", service="orders-nodes"}[10m]))
        unless on(vhost) max_over_time(warren_vhost_predeclared{namespace="default",
        service="orders-nodes"}[10m]))
      for: 5m
      labels:
        messagequeue: orders
        severity: warning
      annotations:
        summary: "MessageQueue default/orders: Virtual host '{{ $labels.vhost }}' has reached max-stored-bytes and rejects new messages. Consume or purge the backlog, or raise the limit."
    - alert: DeclarationsNotReady
      expr: >-
        label_replace(max without(instance, pod) (((warren_vhost_declarations_not_ready
        > 0) or (last_over_time((warren_vhost_declarations_not_ready > 0)[2m:30s])
        unless on() {__name__=~"warren_vhost_.+", namespace="default",
        service="orders-nodes"})) and on(namespace, service) max_over_time(up{namespace="default",
        service="orders-nodes"}[10m])) and on(vhost)
        max_over_time(warren_vhost_predeclared{namespace="default", service="orders-nodes"}[10m]), "namespace", "$1", "vhost", "(.+)") or
        (max without(instance, pod) (((warren_vhost_declarations_not_ready > 0) or
        (last_over_time((warren_vhost_declarations_not_ready > 0)[2m:30s]) unless on()
        {__name__=~"warren_vhost_.+", namespace="default", service="orders-nodes"})) and
        on(namespace, service) max_over_time(up{namespace="default",
        service="orders-nodes"}[10m])) unless on(vhost) max_over_time(warren_vhost_predeclared{namespace="default",
        service="orders-nodes"}[10m]))
      for: 5m
      labels:
        messagequeue: orders
        severity: warning
      annotations:
        summary: "MessageQueue default/orders: A Queue or QueueAccess in namespace {{ $labels.vhost }} isn't ready. Run `kubectl get wq,wqa -o wide -n {{ $labels.vhost }}` to see why."
    - alert: SubscribedMessagesDropped
      expr: >-
        label_replace(max without(instance, pod) ((time() -
        max_over_time(warren_vhost_last_dropped_copy_timestamp_seconds[10m]) < 600) and on(namespace, service)
        max_over_time(up{namespace="default", service="orders-nodes"}[10m])) and on(vhost)
        max_over_time(warren_vhost_predeclared{namespace="default",
        service="orders-nodes"}[10m]), "namespace", "$1", "vhost", "(.+)") or (max without(instance, pod)
        ((time() - max_over_time(warren_vhost_last_dropped_copy_timestamp_seconds[10m]) < 600)
        and on(namespace, service) max_over_time(up{namespace="default",
        service="orders-nodes"}[10m])) unless on(vhost)
        max_over_time(warren_vhost_predeclared{namespace="default", service="orders-nodes"}[10m]))
      labels:
        messagequeue: orders
        severity: critical
      annotations:
        summary: "MessageQueue default/orders: Virtual host '{{ $labels.vhost }}' is at a limit and is losing messages that it subscribes to. Run `kubectl warren doctor` to see which limit."
    - alert: QueueHasNoConsumers
      expr: >-
        label_replace(max without(instance, pod)
        ((((rabbitmq_detailed_queue_consumers{queue!~".+[.]dead-letters"} == 0) and on(instance, vhost, queue)
        (rabbitmq_detailed_queue_messages_ready > 0) unless on(instance, vhost, queue)
        (warren_queue_needs_consumers == 0)) or
        (last_over_time(((rabbitmq_detailed_queue_consumers{queue!~".+[.]dead-letters"} == 0) and on(instance, vhost, queue)
        (rabbitmq_detailed_queue_messages_ready > 0) unless on(instance, vhost, queue)
        (warren_queue_needs_consumers == 0))[2m:30s]) unless on()
        rabbitmq_detailed_queue_messages{namespace="default", service="orders-nodes"})) and on(namespace, service)
        max_over_time(up{namespace="default", service="orders-nodes"}[10m])) and on(vhost)
        max_over_time(warren_vhost_predeclared{namespace="default", service="orders-nodes"}[10m]),
        "namespace", "$1", "vhost", "(.+)") or (max without(instance, pod)
        ((((rabbitmq_detailed_queue_consumers{queue!~".+[.]dead-letters"} == 0) and on(instance, vhost, queue)
        (rabbitmq_detailed_queue_messages_ready > 0) unless on(instance, vhost, queue)
        (warren_queue_needs_consumers == 0)) or
        (last_over_time(((rabbitmq_detailed_queue_consumers{queue!~".+[.]dead-letters"} == 0) and on(instance, vhost, queue)
        (rabbitmq_detailed_queue_messages_ready > 0) unless on(instance, vhost, queue)
        (warren_queue_needs_consumers == 0))[2m:30s]) unless on()
        rabbitmq_detailed_queue_messages{namespace="default", service="orders-nodes"})) and on(namespace, service)
        max_over_time(up{namespace="default", service="orders-nodes"}[10m])) unless on(vhost)
        max_over_time(warren_vhost_predeclared{namespace="default",
        service="orders-nodes"}[10m]))
      for: 10m
      labels:
        messagequeue: orders
        severity: warning
      annotations:
        summary: "MessageQueue default/orders: Queue '{{ $labels.queue }}' in virtual host '{{ $labels.vhost }}' has had messages but no consumers for 10 minutes. Check that its workers are running and can connect."
    - alert: QueueHasDeadLetters
      expr: >-
        label_replace(max without(instance, pod)
        (((rabbitmq_detailed_queue_messages_ready{queue=~".+[.]dead-letters"} > 0) or
        (last_over_time((rabbitmq_detailed_queue_messages_ready{queue=~".+[.]dead-letters"} > 0)[2m:30s]) unless on()
        rabbitmq_detailed_queue_messages{namespace="default", service="orders-nodes"})) and
        on(namespace, service) max_over_time(up{namespace="default",
        service="orders-nodes"}[10m])) and on(vhost) max_over_time(warren_vhost_predeclared{namespace="default",
        service="orders-nodes"}[10m]), "namespace", "$1", "vhost", "(.+)") or (max
        without(instance, pod) (((rabbitmq_detailed_queue_messages_ready{queue=~".+[.]dead-letters"}
        > 0) or
        (last_over_time((rabbitmq_detailed_queue_messages_ready{queue=~".+[.]dead-letters"} > 0)[2m:30s]) unless on()
        rabbitmq_detailed_queue_messages{namespace="default", service="orders-nodes"})) and on(namespace, service)
        max_over_time(up{namespace="default", service="orders-nodes"}[10m])) unless on(vhost)
        max_over_time(warren_vhost_predeclared{namespace="default", service="orders-nodes"}[10m]))
      for: 10m
      labels:
        messagequeue: orders
        severity: warning
      annotations:
        summary: "MessageQueue default/orders: Queue '{{ $labels.queue }}' in virtual host '{{ $labels.vhost }}' contains dead letters. Inspect them with `kubectl warren peek`, and retry them with `kubectl warren replay`."
---
apiVersion: v1
kind: Service
metadata:
  labels:
    app.kubernetes.io/component: broker
    app.kubernetes.io/managed-by: warren-operator
    app.kubernetes.io/name: warren-broker
    warrenmq.dev/messagequeue: orders
  name: orders-management
  namespace: default
  ownerReferences:
  - apiVersion: warrenmq.dev/v1beta1
    controller: true
    kind: MessageQueue
    name: orders
    uid: 0b7e4b4e-2f7c-4b8f-9a53-2d1c7f3e6a10
spec:
  ports:
  - appProtocol: https
    name: management-tls
    port: 15671
    protocol: TCP
    targetPort: management-tls
  selector:
    app.kubernetes.io/name: warren-broker
    warrenmq.dev/messagequeue: orders
---
apiVersion: gateway.networking.k8s.io/v1
kind: BackendTLSPolicy
metadata:
  labels:
    app.kubernetes.io/component: broker
    app.kubernetes.io/managed-by: warren-operator
    app.kubernetes.io/name: warren-broker
    warrenmq.dev/messagequeue: orders
  name: orders-management
  namespace: default
  ownerReferences:
  - apiVersion: warrenmq.dev/v1beta1
    controller: true
    kind: MessageQueue
    name: orders
    uid: 0b7e4b4e-2f7c-4b8f-9a53-2d1c7f3e6a10
spec:
  targetRefs:
  - group: ""
    kind: Service
    name: orders-management
  validation:
    caCertificateRefs:
    - group: ""
      kind: ConfigMap
      name: orders-ca
    hostname: orders.default.svc
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata:
  labels:
    app.kubernetes.io/component: broker
    app.kubernetes.io/managed-by: warren-operator
    app.kubernetes.io/name: warren-broker
    warrenmq.dev/messagequeue: orders
  name: orders-management
  namespace: default
  ownerReferences:
  - apiVersion: warrenmq.dev/v1beta1
    controller: true
    kind: MessageQueue
    name: orders
    uid: 0b7e4b4e-2f7c-4b8f-9a53-2d1c7f3e6a10
spec:
  parentRefs:
  - group: gateway.networking.k8s.io
    kind: Gateway
    name: internal
    namespace: gateways
    sectionName: https
  hostnames:
  - mq.example.com
  rules:
  - backendRefs:
    - group: ""
      kind: Service
      name: orders-management
      port: 15671
      weight: 1
    matches:
    - path:
        type: PathPrefix
        value: /
