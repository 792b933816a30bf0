---
# Source: warren/templates/networkpolicy.yaml
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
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
    tenant: queues
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: warren-operator
      app.kubernetes.io/instance: warren
  policyTypes: [Ingress]
  ingress:
    - ports:
        - port: http
      from:
        - namespaceSelector:
            matchLabels:
              name: monitoring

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
    tenant: queues
spec:
  maxUnavailable: 1
  # A pod that is not ready must not block a node drain.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: warren-operator
      app.kubernetes.io/instance: warren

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
    tenant: queues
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
        tenant: queues
      annotations:
        kubectl.kubernetes.io/default-container: operator
    spec:
      serviceAccountName: own
      enableServiceLinks: false
      terminationGracePeriodSeconds: 30
      securityContext:
        # The image sets the user, and OpenShift replaces it by one of the namespace.
        runAsNonRoot: true
        seccompProfile:
          type: RuntimeDefault
      imagePullSecrets:
        - name: registry
      priorityClassName: high
      containers:
        - name: operator
          image: "warrenmq/operator@sha256:0000000000000000000000000000000000000000000000000000000000000000"
          imagePullPolicy: Always
          command: [/warren-operator]
          args: [run]
          env:
            - name: WARREN_BROKER_IMAGE
              value: "warrenmq/broker:next"
            - name: WARREN_BROKER_IMAGE_PULL_SECRETS
              value: registry
            - name: WARREN_NAMESPACE
              value: "warren"
            - name: WARREN_SERVICE_ACCOUNT
              value: "warren:own"
            - name: WARREN_JOB_ROLE
              value: warren-jobs
            - name: WARREN_CLUSTER_DOMAIN
              value: "example.org"
            - name: WARREN_NAME
              value: "warren/warren"
            - name: WARREN_LEASE
              value: "warren/warren"
            - name: WARREN_IDENTITY
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: WARREN_TOKEN_REVIEW_BINDING
              value: warren-token-reviews
            - name: WARREN_LOG
              value: "info"
            - name: WARREN_LOG_FORMAT
              value: "json"
            - name: HTTPS_PROXY
              value: http://proxy.example:3128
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
      nodeSelector:
        disk: fast
      affinity:
        nodeAffinity:
          x: "y"
