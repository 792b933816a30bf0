# Shows every MessageQueue field. In your own manifests, set only those where you don't want the default.
apiVersion: warrenmq.dev/v1beta1
kind: MessageQueue
metadata:
  name: orders
spec:
  replicas: 1                  # 3 or 5 keep messages available when a node fails; 0 stops the broker but keeps the volume
  image: warrenmq/broker:0.1.0
  imagePullPolicy: IfNotPresent
  upgradePolicy: OnChange      # Automatic restarts the broker after an operator upgrade
  imagePullSecrets:
    - name: registry
  storage:
    size: 20Gi
    storageClassName: standard
    annotations: {example.com/snapshots: daily}        # applied to new PVCs
    deletionPolicy: Retain     # Delete removes the volume when you delete the MessageQueue
  service:
    aliases: [rabbitmq]        # extra Service names, e.g. the name of the broker you're replacing
    type: NodePort             # ClusterIP, NodePort or LoadBalancer
    annotations:
      example.com/team: orders
    labels: {example.com/exposed: "true"}
    nodePorts: {amqps: 30671}  # add amqp for the plaintext port
    externalTrafficPolicy: Local       # preserves client IP addresses
    ipFamilyPolicy: PreferDualStack
    # loadBalancerClass and loadBalancerSourceRanges need type LoadBalancer
  management:
    route:                     # exposes the management UI through a Gateway; requires the Helm value rbac.routes
      hostname: mq.example.com
      gateway: {name: internal, namespace: gateways, sectionName: https}
  tls:
    mode: Managed              # CertManager, Secret (with secretName) or Disabled
    # CertManager needs issuerRef: {name: corporate-ca, kind: ClusterIssuer, group: cert-manager.io}
    plainPort: true            # opens plaintext port 5672 for clients that can't use TLS yet
    dnsNames: [mq.example.com]
    ipAddresses: [192.0.2.7]
    certificateDuration: 2160h # renewed two thirds of the way through
    caDuration: 26280h
    caOverlap: 168h            # how long both CAs are trusted before and after a CA rotation
  consumers:                   # workloads to autoscale based on their queues
    - name: invoices
      vhost: shop
      queue: invoices
      target: {apiVersion: apps/v1, kind: Deployment, name: invoices}
      minReplicas: 0
      maxReplicas: 50
      drainWithin: 30s         # or depthPerReplica: 100
      cooldown: 60s            # idle time before scaling to zero
    - name: tasks
      vhost: shop
      queues: [celery, "tasks.*"]   # alternative to queue; accepts names and patterns
      target: {apiVersion: apps/v1, kind: Deployment, name: tasks}
      maxReplicas: 10
      depthPerReplica: 4
      protectBusyPods: true    # prevents eviction by Karpenter and the Cluster Autoscaler
      # paused: true           # scales the target to zero once running jobs finish
  config:                      # see docs/reference/configuration.md; changing these restarts the broker
    maxMessageBytes: 33554432
    maxHeaderBytes: 65536
    heartbeatSeconds: 30
    rabbitmqCompatibility: "4.3"
    accept: {perSecond: 500, perSecondAndSource: 50, unlimitedSources: [10.0.0.0/8], proxySources: [192.0.2.0/24]}
    cluster: {compression: true, electionTimeoutSeconds: 10, waitForAllNodes: true}
    limits:
      {topologyBytes: 134217728, userConnections: 1000, userChannels: 10000, vhostConnections: 5000, userBytesPerSecond: 104857600,
       users: 1000, permissions: 2000, vhosts: 100, vhostQueues: 10000, vhostExchanges: 1000, vhostBindings: 100000,
       vhostPolicies: 100, exchangeBindings: 10000}
    log: {segmentBytes: 67108864, checkpointBytes: 67108864}
    logging: {filter: "info,warren=debug", format: JSON}
    management: {requestsPerSecond: 500, pathPrefix: /rabbitmq, corsOrigins: ["https://admin.example.com"]}
    memory: {highWatermark: 0.5}
    shutdown: {graceSeconds: 40}
    telemetry:
      traces:
        endpoint: https://collector.example.com:4318/v1/traces
        caConfigMapRef: {name: corporate-ca, key: ca.crt}
        allowHttp: false
        oneIn: 10
    tls:
      minVersion: "1.3"
      clientCertificates: Optional     # clients can log in with a certificate
      caConfigMapRef: {name: corporate-ca, key: ca.crt}
      crlConfigMapRef: {name: corporate-ca, key: crl.pem}
      loginFrom: CommonName
  networkPolicy:
    clients:
      - podSelector: {}
      - namespaceSelector: {matchLabels: {team: billing}}
      - ipBlock: {cidr: 192.0.2.0/24, except: [192.0.2.9/32]}
    management:
      - namespaceSelector: {matchLabels: {team: operations}}
    metrics:
      - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}
  monitoring:
    enabled: true
    labels: {release: prometheus}
    interval: 15s
    queues: true
    alerts: true
  auth:
    passwordOverlap: 1h        # how long the old password stays valid after a rotation
    # defaultUserSecretRef: {name: admin}  # your own username and password, instead of generated ones
    users:                     # the operator deletes users that you remove from this list
      - name: app
        passwordSecretRef: {name: app-password, key: password}
        tags: [monitoring]
        permissions:
          - {vhost: shop, configure: "", write: "^events$", read: ".*"}
        topicPermissions:
          - {vhost: shop, exchange: events, write: "^invoice[.]", read: ".*"}
    serviceAccounts:           # pods log in with a token for the audience orders.<namespace>.svc
      - name: billing
        namespace: finance     # default: the namespace of the MessageQueue
        tags: [management]
        permissions:
          - {vhost: shop, configure: "", write: "", read: "^invoices$"}
        topicPermissions:
          - {vhost: shop, exchange: events, write: "", read: "^invoice[.]"}
    oauth:                     # clients log in with a token from this issuer, and its scopes set their permissions
      - issuer: https://login.example.com/realms/shop
        audience: orders
        jwksUri: https://login.example.com/realms/shop/keys      # default: from the issuer's OpenID configuration
        caConfigMapRef: {name: corporate-ca, key: ca.crt}        # only if a private CA signed the issuer's certificate
        algorithms: [RS256, ES256]
        usernameClaims: [preferred_username, sub]
        clientId: warren-page  # OAuth client ID for management UI login
        clientScope: openid orders.tag:management
        rights: Scopes         # or User, to apply the permissions of the broker user named in the token
        additionalScopesKeys: [realm_access.roles]
        scopePrefix: "orders."
        scopeAliases: {operator: ["orders.tag:administrator", "orders.read:*/*"]}
        resourceServerType: rabbitmq                             # reads the authorization_details claim
  topology:
    deletionPolicy: Retain     # with Delete, objects removed from these lists are deleted, except non-empty queues
    # definitionsConfigMapRef: {name: exported, key: definitions.json}  # RabbitMQ's export format
    vhosts:
      - {name: shop, description: what customers buy, defaultQueueType: classic, limits: {queues: 1000}}
    exchanges:
      - {vhost: shop, name: events, type: topic, durable: true, autoDelete: false, internal: false, arguments: {alternate-exchange: amq.fanout}}
    queues:
      - vhost: shop
        name: invoices
        durable: true
        autoDelete: false
        type: quorum           # default: the virtual host's defaultQueueType
        orderingKey: {type: Header, header: customer}  # or {type: RoutingKey}
        arguments: {x-message-ttl: 86400000}
        policy: {max-length: 1000000}                  # can be changed on an existing queue
        bindings: [{exchange: events, routingKey: "invoice.#"}]
        deadLetters: {after: 5}                        # declares the queue invoices.dead-letters
        backoff: {min: 1s, max: 5m}                    # the delay between attempts doubles from min to max
      - vhost: shop
        name: exports
        fairnessKey: {type: Header, header: customer}  # this and limits can be changed on an existing queue
        limits: {maxUnacked: 100, maxDeliveryRate: 90/s, maxUnackedPerKey: 5, maxDeliveryRatePerKey: 30/m}
    bindings:
      - {vhost: shop, source: events, destination: amq.topic, destinationType: exchange, routingKey: "#", arguments: {team: billing}}
    policies:
      - {vhost: shop, name: limits, pattern: ".*", applyTo: queues, priority: 1, definition: {max-length: 1000000}}
  allowedNamespaces:           # tenant namespaces that may use this broker through Queue and QueueAccess; see teams.yaml
    matchLabels: {messaging: "yes"}
  namespaceLimits: {storedBytes: 10Gi, publishedBytesPerSecond: 20Mi, queues: 200, connections: 500}
  backup:                      # continuous backup to object storage
    destination: s3://company-backups/orders-2         # also gs:// and az://
    credentialsSecretRef: {name: backup-credentials}   # AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and more
    interval: 10s
    retention: 336h
    verifyInterval: 24h        # default: no verification
    fullBackupInterval: 72h    # default: 168h
    ifExists: Restore          # default: Wait
    demoted: false             # set to true to refuse clients and issue a promotion token for the standby
  restore:                     # initializes a new MessageQueue from a backup
    source: s3://company-backups/orders
    credentialsSecretRef: {name: backup-credentials}
    time: "2026-12-23T09:00:00Z"                       # default: the latest recovery point
  # standbyOf:                 # alternative to restore: follows the backup without serving clients
  #   source: s3://company-backups/orders
  #   promotionToken: 4711-8c1f0a9e77d2b643            # switchover, with no message loss
  #   acceptLoss: false        # set to true to fail over without a token
  resources:
    requests: {cpu: 500m, memory: 256Mi}
    limits: {memory: 1Gi}
  podLabels: {cost-center: "4711"}
  podAnnotations: {example.com/backup: "true"}
  priorityClassName: production
  runtimeClassName: gvisor
  serviceAccount:              # customizes the orders-broker ServiceAccount
    annotations: {eks.amazonaws.com/role-arn: "arn:aws:iam::111122223333:role/orders-backup"}
  env:
    - {name: AWS_REGION, value: eu-west-1}
    - {name: AWS_ENDPOINT_URL, valueFrom: {configMapKeyRef: {name: object-store, key: url}}}
    - {name: AWS_SESSION_TOKEN, valueFrom: {secretKeyRef: {name: object-store, key: token}}}
  volumes:                     # read-only
    - {name: key, mountPath: /mnt/key, secret: {name: object-store}}
    - {name: settings, mountPath: /mnt/settings, configMap: {name: object-store}}
    - {name: vault, mountPath: /mnt/vault, secretProviderClass: {name: vault}}
    - {name: identity, mountPath: /mnt/identity, serviceAccountToken: {audience: sts.amazonaws.com}}
  podDisruptionBudget: {enabled: true}
  securityContext: {runAsUser: 10001, runAsGroup: 10001, fsGroup: 10001, supplementalGroups: [10002]}
  nodeSelector:
    kubernetes.io/os: linux
  tolerations:
    - {key: dedicated, operator: Equal, value: queues, effect: NoSchedule}
  affinity:
    podAntiAffinity:
      preferredDuringSchedulingIgnoredDuringExecution:
        - weight: 100
          podAffinityTerm:
            topologyKey: kubernetes.io/hostname
            labelSelector:
              matchLabels: {app.kubernetes.io/name: warren-broker}
  topologySpreadConstraints:
    - {maxSkew: 1, topologyKey: topology.kubernetes.io/zone, whenUnsatisfiable: ScheduleAnyway}
---
# A multi-tenant broker, showing every Queue and QueueAccess field. See docs/reference/tenants.md.
# Before applying this, create the namespaces shop, billing and platform, and label the first two messaging=yes.
# You also need the ServiceAccounts shop/invoices and billing/payments, and the Deployment shop/invoices.
apiVersion: warrenmq.dev/v1beta1
kind: Queue
metadata: {name: invoices, namespace: shop}
spec:
  messageQueue: {name: shared, namespace: platform}
  name: invoices                 # default: the name of this object
  type: quorum                   # or classic, or stream
  orderingKey: {type: Header, header: customer}  # or {type: RoutingKey}
  # fairnessKey: {type: Header, header: customer}  # shares the workers between keys, without ordering them
  limits:                        # across all consumers; can be changed on an existing queue
    maxUnacked: 100
    maxDeliveryRate: 90/s
    maxDeliveryRatePerKey: 30/m
    # maxUnackedPerKey: 5        # requires fairnessKey instead of orderingKey
  arguments: {x-single-active-consumer: "false"}
  policy: {max-length: 1000000}  # can be changed on an existing queue
  exchanges:
    - name: orders
      type: topic
      arguments: {alternate-exchange: amq.fanout}
      openTo: [billing]          # other namespaces that can publish to it
      subscribers: [billing]     # other namespaces that can bind their Queues to it
  bindings:
    - {exchange: orders, routingKey: order.paid}
  deadLetters: {after: 5}        # declares the queue invoices.dead-letters
  backoff: {min: 1s, max: 5m}    # the delay between attempts doubles from min to max
  consumers:
    - name: worker
      target: {apiVersion: apps/v1, kind: Deployment, name: invoices}
      minReplicas: 0
      maxReplicas: 20
      drainWithin: 30s           # or depthPerReplica: 100
      cooldown: 60s
      # protectBusyPods: true    # prevents eviction by Karpenter and the Cluster Autoscaler
      # paused: true             # scales this workload to zero
  # paused: true                 # stops deliveries to all consumers
  deletionPolicy: Retain         # Delete discards the messages when you delete this Queue
---
apiVersion: warrenmq.dev/v1beta1
kind: QueueAccess
metadata: {name: invoices, namespace: shop}
spec:
  messageQueue: {name: shared, namespace: platform}
  serviceAccount: invoices
  consume: [invoices, invoices.dead-letters]
  publish: [orders]
  declare: ["replies.*"]         # names that the application declares itself
  management: true               # for `kubectl warren` and the management API
---
apiVersion: warrenmq.dev/v1beta1
kind: QueueAccess
metadata: {name: payments, namespace: billing}
spec:
  messageQueue: {name: shared, namespace: platform}
  serviceAccount: payments
  publishTo: [{namespace: shop, exchange: orders}]
---
apiVersion: warrenmq.dev/v1beta1
kind: Queue
metadata: {name: paid, namespace: billing}
spec:
  messageQueue: {name: shared, namespace: platform}
  bindings: [{namespace: shop, exchange: orders, routingKey: order.paid}]
---
apiVersion: warrenmq.dev/v1beta1
kind: MessageQueue
metadata: {name: shared, namespace: platform}
spec:
  allowedNamespaces: {matchLabels: {messaging: "yes"}}
  namespaceLimits: {storedBytes: 1Gi, publishedBytesPerSecond: 20Mi, queues: 200, connections: 500}
---
# Migrates a running RabbitMQ into the MessageQueue `hello`. See docs/guides/migrate-from-rabbitmq.md.
apiVersion: warrenmq.dev/v1beta1
kind: Migration
metadata:
  name: from-rabbitmq
spec:
  messageQueue: {name: hello}
  source:
    secretRef: {name: old-rabbitmq}    # uri, username, password and, for a private CA, ca.crt
    # messageQueue: {name: shared}     # use this instead to move tenants from another MessageQueue
    amqpUri: amqp://old-rabbitmq:5672  # default: the port that the management API reports
  vhosts: [legacy]                     # default: all
  step: Plan                           # then Prepare, Cutover and Finish, or Abort
  accept: [message-ttl]                # names from status.risks
  maxPauseSeconds: 120                 # how long clients wait for the backlog
---
apiVersion: warrenmq.dev/v1beta1
kind: MessageQueue
metadata:
  name: hello
spec:
  tls:
    plainPort: true                    # port 5672, for applications without TLS
