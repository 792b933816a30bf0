---
# Source: warren/templates/poddisruptionbudget.yaml
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: warren
  namespace: warren
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
spec:
  maxUnavailable: 1
  # A pod that is not ready must not block a node drain.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: warren-operator
      app.kubernetes.io/instance: warren

---
# Source: warren/templates/service.yaml
# The operator shows the names of tenants only to a scraper with this token. Kubernetes generates it, because a random value
# from Helm would change at each render. The ServiceAccount has no permissions.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: warren-metrics
  namespace: warren
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
automountServiceAccountToken: false
---
# Source: warren/templates/serviceaccount.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: warren
  namespace: warren
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0

---
# Source: warren/templates/service.yaml
apiVersion: v1
kind: Secret
type: kubernetes.io/service-account-token
metadata:
  name: warren-metrics
  namespace: warren
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
  annotations:
    kubernetes.io/service-account.name: warren-metrics

---
# Source: warren/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: warren-lease
  namespace: warren
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
rules:
  # Kubernetes cannot restrict the verb create to a name.
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [create]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [warren]
    verbs: [get, patch]
---
# Source: warren/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: warren
  namespace: orders
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
rules:
  - apiGroups: [warrenmq.dev]
    resources: [messagequeues, queues, queueaccesses, migrations]
    verbs: [get, list, watch]
  - apiGroups: [warrenmq.dev]
    resources: [queues, messagequeues/status, queues/status, queueaccesses/status, migrations/status]
    verbs: [patch]
  - apiGroups: [""]
    resources: [namespaces]
    verbs: [get, list, watch]
  - apiGroups: [apps]
    resources: [statefulsets]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [apps]
    resources: [replicasets]
    verbs: [list]
  - apiGroups: [apps]
    resources: [deployments]
    verbs: [get]
  - apiGroups: [apps]
    resources: [deployments/scale, statefulsets/scale]
    verbs: [get, patch]
  - apiGroups: ["argoproj.io"]
    resources: [rollouts/scale]
    verbs: [get, patch]
  - apiGroups: [policy]
    resources: [poddisruptionbudgets]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [networking.k8s.io]
    resources: [networkpolicies]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [monitoring.coreos.com]
    resources: [servicemonitors, prometheusrules]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [gateway.networking.k8s.io]
    resources: [httproutes, backendtlspolicies]
    verbs: [get, list, watch, delete]
  - apiGroups: [cert-manager.io]
    resources: [certificates]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [""]
    resources: [configmaps, services, serviceaccounts]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, list, watch, patch, delete]
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [get, list, watch, patch]
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get, create, patch]
  - apiGroups: [events.k8s.io]
    resources: [events]
    verbs: [list, create, patch]
---
# Source: warren/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: warren
  namespace: billing
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
rules:
  - apiGroups: [warrenmq.dev]
    resources: [messagequeues, queues, queueaccesses, migrations]
    verbs: [get, list, watch]
  - apiGroups: [warrenmq.dev]
    resources: [queues, messagequeues/status, queues/status, queueaccesses/status, migrations/status]
    verbs: [patch]
  - apiGroups: [""]
    resources: [namespaces]
    verbs: [get, list, watch]
  - apiGroups: [apps]
    resources: [statefulsets]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [apps]
    resources: [replicasets]
    verbs: [list]
  - apiGroups: [apps]
    resources: [deployments]
    verbs: [get]
  - apiGroups: [apps]
    resources: [deployments/scale, statefulsets/scale]
    verbs: [get, patch]
  - apiGroups: ["argoproj.io"]
    resources: [rollouts/scale]
    verbs: [get, patch]
  - apiGroups: [policy]
    resources: [poddisruptionbudgets]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [networking.k8s.io]
    resources: [networkpolicies]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [monitoring.coreos.com]
    resources: [servicemonitors, prometheusrules]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [gateway.networking.k8s.io]
    resources: [httproutes, backendtlspolicies]
    verbs: [get, list, watch, delete]
  - apiGroups: [cert-manager.io]
    resources: [certificates]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [""]
    resources: [configmaps, services, serviceaccounts]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, list, watch, patch, delete]
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [get, list, watch, patch]
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get, create, patch]
  - apiGroups: [events.k8s.io]
    resources: [events]
    verbs: [list, create, patch]
---
# Source: warren/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: warren-lease
  namespace: warren
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: warren-lease
subjects:
  - kind: ServiceAccount
    name: warren
    namespace: warren
---
# Source: warren/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: warren
  namespace: orders
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: warren
subjects:
  - kind: ServiceAccount
    name: warren
    namespace: warren
---
# Source: warren/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: warren
  namespace: billing
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: warren
subjects:
  - kind: ServiceAccount
    name: warren
    namespace: warren

---
# Source: warren/templates/service.yaml
apiVersion: v1
kind: Service
metadata:
  name: warren-metrics
  namespace: warren
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
spec:
  selector:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
  ports:
    - name: metrics
      port: 8080
      targetPort: http
---
# Source: warren/templates/deployment.yaml
apiVersion: apps/v1
kind: Deployment
metadata:
  name: warren
  namespace: warren
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
spec:
  replicas: 2
  strategy:
    type: RollingUpdate
    rollingUpdate:
      maxSurge: 1
      maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: warren-operator
      app.kubernetes.io/instance: warren
  template:
    metadata:
      labels:
        app.kubernetes.io/name: warren-operator
        app.kubernetes.io/instance: warren
        app.kubernetes.io/component: operator
        app.kubernetes.io/version: "0.1.0"
        app.kubernetes.io/managed-by: Helm
        helm.sh/chart: warren-0.1.0
      annotations:
        kubectl.kubernetes.io/default-container: operator
    spec:
      serviceAccountName: warren
      enableServiceLinks: false
      terminationGracePeriodSeconds: 30
      securityContext:
        # The image sets the user, and OpenShift replaces it by one of the namespace.
        runAsNonRoot: true
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: operator
          image: "warrenmq/operator:0.1.0"
          imagePullPolicy: IfNotPresent
          command: [/warren-operator]
          args: [run]
          env:
            - name: WARREN_BROKER_IMAGE
              value: "warrenmq/broker:0.1.0"
            - name: WARREN_NAMESPACE
              value: "warren"
            - name: WARREN_SERVICE_ACCOUNT
              value: "warren:warren"
            - name: WARREN_JOB_ROLE
              value: warren-jobs
            - name: WARREN_CLUSTER_DOMAIN
              value: "cluster.local"
            - name: WARREN_NAME
              value: "warren/warren"
            - name: WARREN_LEASE
              value: "warren/warren"
            - name: WARREN_IDENTITY
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: WARREN_METRICS_TOKEN_FILE
              value: /run/metrics/token
            - name: WARREN_WATCH_NAMESPACES
              value: "orders,billing"
            - name: WARREN_LOG
              value: "info"
            - name: WARREN_LOG_FORMAT
              value: "text"
          ports:
            - name: http
              containerPort: 8080
          livenessProbe:
            httpGet:
              path: /livez
              port: http
          readinessProbe:
            httpGet:
              path: /readyz
              port: http
            periodSeconds: 2
          resources:
            limits:
              memory: 128Mi
            requests:
              cpu: 20m
              memory: 32Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: metrics-token
              mountPath: /run/metrics
              readOnly: true
      volumes:
        - name: metrics-token
          secret:
            secretName: warren-metrics
            optional: true
      # Operator pods run on different nodes, if possible.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: warren-operator
                    app.kubernetes.io/instance: warren
