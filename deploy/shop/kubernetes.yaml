# Runs the shop on Kubernetes; see README.md for a walkthrough. The warrenmq.dev/connect label injects the sidecar,
# so every service connects to localhost:5672.
apiVersion: v1
kind: ServiceAccount
metadata: {name: shop}
---
apiVersion: warrenmq.dev/v1beta1
kind: MessageQueue
metadata: {name: shop}
spec:
  replicas: 3
  storage: {size: 1Gi, deletionPolicy: Delete}
  auth:
    serviceAccounts:
      - name: shop
        permissions: [{configure: ".*", write: ".*", read: ".*"}]
  consumers:
    - name: worker
      queues: [receipts, invoices]
      target: {kind: Deployment, name: worker}
      maxReplicas: 10
      drainWithin: 30s
      cooldown: 20s
---
# `replicas` is omitted because the operator autoscales this Deployment.
apiVersion: apps/v1
kind: Deployment
metadata: {name: worker}
spec:
  selector: {matchLabels: {app: worker}}
  template:
    metadata:
      labels: {app: worker, warrenmq.dev/connect: shop}
    spec:
      serviceAccountName: shop
      terminationGracePeriodSeconds: 120
      securityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: worker
          image: warrenmq/shop:example
          command: [python3, -m, celery, -A, tasks, worker, -Q, "receipts,invoices", --concurrency, "1", --loglevel, INFO]
          env:
            - {name: LEDGER_URL, value: "http://ledger:8000"}
            - {name: JOB_SECONDS, value: "20"}
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
---
# The services that generate load. Start them with `kubectl scale deployment storefront --replicas=1`.
apiVersion: apps/v1
kind: Deployment
metadata: {name: storefront}
spec:
  replicas: 0
  strategy: {type: Recreate}
  selector: {matchLabels: {app: storefront}}
  template:
    metadata:
      labels: {app: storefront, warrenmq.dev/connect: shop}
    spec:
      serviceAccountName: shop
      terminationGracePeriodSeconds: 5
      securityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
      containers:
        - &storefront
          name: checkout
          image: warrenmq/shop:example
          command: [python3, -m, checkout]
          env: [{name: LEDGER_URL, value: "http://ledger:8000"}]
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
        - {<<: *storefront, name: office, command: [python3, -m, office]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: fulfilment}
spec:
  strategy: {type: Recreate}
  selector: {matchLabels: {app: fulfilment}}
  template:
    metadata:
      labels: {app: fulfilment, warrenmq.dev/connect: shop}
    spec:
      serviceAccountName: shop
      terminationGracePeriodSeconds: 5
      securityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
      containers:
        - &fulfilment
          name: warehouse
          image: warrenmq/shop:example
          command: [java, -jar, /shop/warehouse.jar]
          env: [{name: LEDGER_URL, value: "http://ledger:8000"}]
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
        - {<<: *fulfilment, name: payments, command: [python3, -m, payments]}
        - {<<: *fulfilment, name: courier, command: [python3, -m, courier]}
        - {<<: *fulfilment, name: dashboard, command: [python3, -m, dashboard]}
---
# The ledger keeps its counts in memory and doesn't use the broker.
apiVersion: apps/v1
kind: Deployment
metadata: {name: ledger}
spec:
  selector: {matchLabels: {app: ledger}}
  template:
    metadata:
      labels: {app: ledger}
    spec:
      terminationGracePeriodSeconds: 5
      securityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: ledger
          image: warrenmq/shop:example
          command: [python3, -m, ledger_server, --host, 0.0.0.0]
          readinessProbe: {tcpSocket: {port: 8000}}
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
---
apiVersion: v1
kind: Service
metadata: {name: ledger}
spec:
  selector: {app: ledger}
  ports: [{port: 8000}]
