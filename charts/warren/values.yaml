# Values of the Warren operator. README.md describes all values.

# Image of the operator. Default tag: the appVersion of the chart. If a digest is set, the tag is ignored.
image:
  repository: warrenmq/operator
  tag: ""
  digest: ""
  pullPolicy: IfNotPresent

# Image of the broker, for MessageQueues without spec.image. Default tag: the appVersion of the chart.
brokerImage:
  repository: warrenmq/broker
  tag: ""
  digest: ""
  # Secrets with credentials for the registry of this image. Each namespace with a MessageQueue needs them.
  pullSecrets: []

# Number of operator pods. One is active and the others are on standby. If the active pod fails, another takes over
# after about 15 seconds.
replicas: 2

podDisruptionBudget:
  # Create a PodDisruptionBudget, so that a node drain evicts one operator pod at a time. Needs at least two replicas.
  enabled: true

# Secrets in the namespace of the release with credentials for the registry of the operator image.
imagePullSecrets: []

# Namespaces whose MessageQueues the operator manages, with a Role in each. Default: all namespaces, with a ClusterRole.
watchNamespaces: []

consumers:
  # Kinds that the operator can scale for spec.consumers, in addition to Deployments and StatefulSets.
  # Example: [{apiGroup: argoproj.io, resource: rollouts}]
  scaleTargets: []

sidecar:
  # Add the AMQP sidecar to new pods with the label `warrenmq.dev/connect`. The image is brokerImage.
  # The chart uses a mutating admission policy where the cluster has them, and otherwise a webhook in the operator.
  enabled: true
  # Resource requests and limits of the sidecar.
  resources:
    requests:
      cpu: 10m
      memory: 16Mi
    limits:
      memory: 64Mi

crds:
  # Install the CustomResourceDefinitions. They are kept when the release is uninstalled.
  enabled: true

# DNS domain of the cluster, used in broker certificates.
clusterDomain: cluster.local

rbac:
  # Create roles and role bindings.
  create: true
  # Allow the operator to give brokers access to the TokenReview API, which spec.auth.serviceAccounts needs. This creates a
  # ClusterRole and a ClusterRoleBinding. auto: only if the operator watches all namespaces. Other values: always, never.
  tokenReviews: auto
  # Allow the operator to create the HTTPRoutes of spec.management.route. Write access to a MessageQueue is then enough to claim
  # any host name on the Gateways that allow routes from its namespace.
  routes: false
  # Add Warren's resources to the ClusterRoles view, edit and admin of Kubernetes, and create the ClusterRole
  # that users bind to let the operator start Jobs.
  userRoles: true

admissionPolicies:
  # Create ValidatingAdmissionPolicies that restrict the operator to objects of MessageQueues. Without them, its ServiceAccount
  # has the rights of a cluster administrator.
  enabled: true

serviceAccount:
  # Create the ServiceAccount of the operator.
  create: true
  # Name of the ServiceAccount. Default: the full name of the release.
  name: ""
  annotations: {}

log:
  # Log level: error, warn, info, debug or trace. Levels can be set per module: "info,warren_operator=debug".
  filter: info
  # Format of log lines: json or text.
  format: json

# The memory limit is enough for about 2,000 MessageQueues.
resources:
  requests:
    cpu: 20m
    memory: 32Mi
  limits:
    memory: 128Mi

metrics:
  service:
    # Create a Service for the metrics of the operator.
    enabled: true
    annotations: {}
  serviceMonitor:
    # Create a ServiceMonitor and a PrometheusRule for the operator. Requires the Prometheus Operator. Brokers get
    # their own regardless of this value.
    enabled: false
    labels: {}
    interval: 30s

# URL of the alert runbooks (docs/troubleshooting/alerts.md). If set, all alerts link to their entries with a
# runbook_url annotation.
runbookUrl: ""

dashboards:
  # Create ConfigMaps with Grafana dashboards for the brokers. The Grafana sidecar imports them.
  enabled: false
  # Namespace of the ConfigMaps. Default: the namespace of the release.
  namespace: ""
  labels:
    grafana_dashboard: "1"
  annotations: {}

networkPolicy:
  # Create a NetworkPolicy that allows connections only to the operator's metrics, health checks and webhook.
  enabled: false
  # NetworkPolicy peers that can scrape metrics. Default: all. Health checks of the kubelet are always allowed.
  metricsFrom: []

# Additional environment variables of the operator, such as HTTPS_PROXY.
extraEnv: []

nameOverride: ""
fullnameOverride: ""
commonLabels: {}
podLabels: {}
podAnnotations: {}
nodeSelector: {}
tolerations: []
affinity: {}
topologySpreadConstraints: []
priorityClassName: ""
