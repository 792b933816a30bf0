apiVersion: warrenmq.dev/v1beta1
kind: MessageQueue
metadata: {name: billing}
spec:
  replicas: 3                       # three brokers, with TLS and metrics
  storage: {size: 1Gi}
  auth:
    serviceAccounts:                # pods log in without a password
      - name: billing
        permissions: [{configure: ".*", write: ".*", read: ".*"}]
  topology:
    queues: [{name: invoices}]
  consumers:
    - name: invoices
      queue: invoices
      target: {kind: Deployment, name: workers}
      drainWithin: 15s              # run enough workers to finish in 15 s
      maxReplicas: 8
      cooldown: 5s                  # then scale back to zero
