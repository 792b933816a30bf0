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
