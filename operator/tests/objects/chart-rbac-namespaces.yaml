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
