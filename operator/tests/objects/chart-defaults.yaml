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
# Right of brokers to verify tokens. Brokers outlive the release, so this role and its binding do, too.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: warren-token-reviews
  annotations:
    helm.sh/resource-policy: keep
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
rules:
  - apiGroups: [authentication.k8s.io]
    resources: [tokenreviews]
    verbs: [create]
---
# Source: warren/templates/rbac.yaml
# Right of the operator to change this binding, but only to this role.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: warren-token-reviews-operator
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
rules:
  - apiGroups: [rbac.authorization.k8s.io]
    resources: [clusterrolebindings]
    resourceNames: [warren-token-reviews]
    verbs: [get, patch]
  - apiGroups: [rbac.authorization.k8s.io]
    resources: [clusterroles]
    resourceNames: [warren-token-reviews]
    verbs: [bind]
---
# Source: warren/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: warren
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
# Source: warren/templates/userroles.yaml
# Kubernetes adds these rules to its own roles view, edit and admin.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: warren-messagequeues-view
  labels:
    rbac.authorization.k8s.io/aggregate-to-view: "true"
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
rules:
  - apiGroups: [warrenmq.dev]
    resources: [messagequeues, messagequeues/scale, messagequeues/status, queues, queues/status, queueaccesses, queueaccesses/status, migrations, migrations/status]
    verbs: [get, list, watch]
---
# Source: warren/templates/userroles.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: warren-messagequeues-edit
  labels:
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
rules:
  - apiGroups: [warrenmq.dev]
    resources: [messagequeues, messagequeues/scale, queues, queueaccesses, migrations]
    verbs: [create, update, patch, delete, deletecollection]
---
# Source: warren/templates/userroles.yaml
# Lets the operator start a Job per message. A Job can use any ServiceAccount and Secret of its namespace, so the chart binds
# this role nowhere. Owners of namespaces that want Jobs bind it there.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: warren-jobs
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
rules:
  - apiGroups: [batch]
    resources: [cronjobs]
    verbs: [get]
  - apiGroups: [batch]
    resources: [jobs]
    verbs: [list, create]

---
# Source: warren/templates/rbac.yaml
# Brokers with this right. The operator manages the subjects. Without subjects here, an upgrade keeps them.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: warren-token-reviews
  annotations:
    helm.sh/resource-policy: keep
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: warren-token-reviews
---
# Source: warren/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: warren-token-reviews-operator
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: warren-token-reviews-operator
subjects:
  - kind: ServiceAccount
    name: warren
    namespace: warren
---
# Source: warren/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: warren
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: warren
subjects:
  - kind: ServiceAccount
    name: warren
    namespace: warren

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
            - name: WARREN_TOKEN_REVIEW_BINDING
              value: warren-token-reviews
            - name: WARREN_LOG
              value: "info"
            - name: WARREN_LOG_FORMAT
              value: "json"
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

---
# Source: warren/templates/sidecar.yaml
# Adds the sidecar to new pods that name a MessageQueue by label. On clusters without this API, the webhook in webhook.yaml does the same.
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicy
metadata:
  name: warren-sidecar
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
spec:
  failurePolicy: Fail
  # A webhook can remove a part of the sidecar. The policy then runs again.
  reinvocationPolicy: IfNeeded
  matchConstraints:
    objectSelector:
      matchExpressions:
        - key: warrenmq.dev/connect
          operator: Exists
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        resources: [pods]
        operations: [CREATE]
  matchConditions:
    - name: names-a-queue
      expression: |-
        (object.metadata.labels['warrenmq.dev/connect'] + object.metadata.labels[?'warrenmq.dev/connect-namespace'].optMap(home, '.' + home).orValue('')).matches('^[a-z]([-a-z0-9]{0,50}[a-z0-9])?([.][a-z0-9]([-a-z0-9]*[a-z0-9])?)?$')
    - name: has-its-own-network
      expression: "!object.spec.?hostNetwork.orValue(false)"
  variables:
    - name: queue
      expression: |-
        object.metadata.labels['warrenmq.dev/connect'] + object.metadata.labels[?'warrenmq.dev/connect-namespace'].optMap(home, '.' + home).orValue('')
    - name: host
      expression: "variables.queue + (variables.queue.contains('.') ? '' : '.' + request.namespace) + '.svc'"
    - name: annotations
      expression: object.metadata.?annotations.orValue({})
    # In a shared MessageQueue, each namespace has the virtual host of its name.
    - name: home
      expression: |-
        variables.queue.contains('.') && !('warrenmq.dev/vhost' in variables.annotations) ? ['--vhost=' + request.namespace] : []
    # Kubernetes replaces $(NAME) in arguments by a variable, and $$ by a dollar sign.
    - name: flags
      expression: |-
        ['vhost', 'accept-timeout', 'queue', 'port', 'path', 'concurrency', 'timeout', 'allow-no-dead-letters']
          .filter(flag, 'warrenmq.dev/' + flag in variables.annotations)
          .map(flag, '--' + flag + '=' + variables.annotations['warrenmq.dev/' + flag].replace('$', '$$'))
    # The image has an unprivileged user. A pod that runs as root would override it.
    - name: user
      expression: "object.spec.?securityContext.?runAsUser.orValue(1) == 0 ? optional.of(65532) : optional.none()"
    - name: runsWorker
      expression: |-
        object.spec.?containers.orValue([]).exists(container, container.?command[?0].orValue('') == '/warren/work') ||
          object.spec.?initContainers.orValue([]).exists(container, container.?command[?0].orValue('') == '/warren/work')
  mutations:
    - patchType: JSONPatch
      jsonPatch:
        expression: |-
          object.spec.?initContainers.orValue([]).exists(container, container.name == 'warren') ? [] :
            (has(object.spec.initContainers) ? [] : [JSONPatch{op: "add", path: "/spec/initContainers", value: []}]) +
            [JSONPatch{op: "add", path: "/spec/initContainers/0", value: Object.spec.initContainers{
              name: "warren",
              image: "warrenmq/broker:0.1.0",
              restartPolicy: "Always",
              command: ["/warren-sidecar"],
              args: ["--upstream", variables.host + ":5671"] + variables.home + variables.flags,
              env: [
                Object.spec.initContainers.env{name: "WARREN_POD_NAME", valueFrom: Object.spec.initContainers.env.valueFrom{
                  fieldRef: Object.spec.initContainers.env.valueFrom.fieldRef{fieldPath: "metadata.name"}}}
              ],
              startupProbe: Object.spec.initContainers.startupProbe{
                exec: Object.spec.initContainers.startupProbe.exec{command: ["/warren-sidecar", "--ready"]},
                periodSeconds: 1,
                failureThreshold: 120
              },
              terminationMessagePolicy: "FallbackToLogsOnError",
              resources: Object.spec.initContainers.resources{
                requests: {"cpu":"10m","memory":"16Mi"},
                limits: {"memory":"64Mi"}
              },
              securityContext: Object.spec.initContainers.securityContext{
                ?runAsUser: variables.user,
                runAsNonRoot: true,
                allowPrivilegeEscalation: false,
                readOnlyRootFilesystem: true,
                capabilities: Object.spec.initContainers.securityContext.capabilities{drop: ["ALL"]},
                seccompProfile: Object.spec.initContainers.securityContext.seccompProfile{type: "RuntimeDefault"}
              },
              volumeMounts: [
                Object.spec.initContainers.volumeMounts{name: "warren-sidecar", mountPath: "/run/warren", readOnly: true}
              ]
            }}]
    - patchType: JSONPatch
      jsonPatch:
        expression: |-
          object.spec.?volumes.orValue([]).exists(volume, volume.name == 'warren-sidecar') ? [] :
            (has(object.spec.volumes) ? [] : [JSONPatch{op: "add", path: "/spec/volumes", value: []}]) +
            [JSONPatch{op: "add", path: "/spec/volumes/-", value: Object.spec.volumes{
              name: "warren-sidecar",
              projected: Object.spec.volumes.projected{sources: [
                Object.spec.volumes.projected.sources{
                  serviceAccountToken: Object.spec.volumes.projected.sources.serviceAccountToken{
                    path: "token", audience: variables.host, expirationSeconds: 3600}},
                Object.spec.volumes.projected.sources{
                  configMap: Object.spec.volumes.projected.sources.configMap{name: variables.queue + "-ca", optional: true}}
              ]}
            }}]
    # Webhooks that were built for Kubernetes before 1.28 remove this field.
    - patchType: JSONPatch
      jsonPatch:
        expression: |-
          object.spec.initContainers.transformList(index, container,
            container.name == 'warren' && container.?command[?0].orValue('') == '/warren-sidecar' && !has(container.restartPolicy),
            JSONPatch{op: "add", path: "/spec/initContainers/" + string(index) + "/restartPolicy", value: "Always"})
    # The sidecar copies /warren/work into a shared volume, so that any image can run it.
    - patchType: JSONPatch
      jsonPatch:
        expression: |-
          !variables.runsWorker || object.spec.volumes.exists(volume, volume.name == 'warren-bin') ? [] :
            [JSONPatch{op: "add", path: "/spec/volumes/-", value: Object.spec.volumes{
              name: "warren-bin", emptyDir: Object.spec.volumes.emptyDir{}}}]
    - patchType: JSONPatch
      jsonPatch:
        expression: |-
          object.spec.initContainers.transformList(index, container,
            variables.runsWorker && container.name == 'warren' && container.?command[?0].orValue('') == '/warren-sidecar' &&
            !container.?volumeMounts.orValue([]).exists(mount, mount.mountPath == '/run/warren-bin'),
            JSONPatch{op: "add", path: "/spec/initContainers/" + string(index) + "/args",
              value: container.?args.orValue([]) + ["--install=/run/warren-bin"]})
    - patchType: JSONPatch
      jsonPatch:
        expression: |-
          object.spec.?initContainers.orValue([]).transformList(index, container,
            variables.runsWorker && container.name == 'warren' && container.?command[?0].orValue('') == '/warren-sidecar' &&
            !container.?volumeMounts.orValue([]).exists(mount, mount.mountPath == '/run/warren-bin') && !has(container.volumeMounts),
            JSONPatch{op: "add", path: "/spec/initContainers/" + string(index) + "/volumeMounts", value: []}) +
          object.spec.?initContainers.orValue([]).transformList(index, container,
            variables.runsWorker && container.name == 'warren' && container.?command[?0].orValue('') == '/warren-sidecar' &&
            !container.?volumeMounts.orValue([]).exists(mount, mount.mountPath == '/run/warren-bin'),
            JSONPatch{op: "add", path: "/spec/initContainers/" + string(index) + "/volumeMounts/-",
              value: Object.spec.initContainers.volumeMounts{name: "warren-bin", mountPath: "/run/warren-bin"}})
    - patchType: JSONPatch
      jsonPatch:
        expression: |-
          object.spec.?initContainers.orValue([]).transformList(index, container,
            container.?command[?0].orValue('') == '/warren/work' &&
            !container.?volumeMounts.orValue([]).exists(mount, mount.mountPath == '/warren') && !has(container.volumeMounts),
            JSONPatch{op: "add", path: "/spec/initContainers/" + string(index) + "/volumeMounts", value: []}) +
          object.spec.?initContainers.orValue([]).transformList(index, container,
            container.?command[?0].orValue('') == '/warren/work' &&
            !container.?volumeMounts.orValue([]).exists(mount, mount.mountPath == '/warren'),
            JSONPatch{op: "add", path: "/spec/initContainers/" + string(index) + "/volumeMounts/-",
              value: Object.spec.initContainers.volumeMounts{name: "warren-bin", mountPath: "/warren", readOnly: true}})
    - patchType: JSONPatch
      jsonPatch:
        expression: |-
          object.spec.?containers.orValue([]).transformList(index, container,
            container.?command[?0].orValue('') == '/warren/work' &&
            !container.?volumeMounts.orValue([]).exists(mount, mount.mountPath == '/warren') && !has(container.volumeMounts),
            JSONPatch{op: "add", path: "/spec/containers/" + string(index) + "/volumeMounts", value: []}) +
          object.spec.?containers.orValue([]).transformList(index, container,
            container.?command[?0].orValue('') == '/warren/work' &&
            !container.?volumeMounts.orValue([]).exists(mount, mount.mountPath == '/warren'),
            JSONPatch{op: "add", path: "/spec/containers/" + string(index) + "/volumeMounts/-",
              value: Object.spec.containers.volumeMounts{name: "warren-bin", mountPath: "/warren", readOnly: true}})
---
# Source: warren/templates/sidecar.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicyBinding
metadata:
  name: warren-sidecar
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
spec:
  policyName: warren-sidecar
---
# Source: warren/templates/admission.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: warren-adopted-claims
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
spec:
  failurePolicy: Fail
  paramKind: {"apiVersion":"v1","kind":"PersistentVolumeClaim"}
  matchConditions:
    - name: is-operator
      expression: request.userInfo.username == 'system:serviceaccount:warren:warren'
  matchConstraints:
    resourceRules:
      - apiGroups: ["apps"]
        apiVersions: ["*"]
        resources: ["statefulsets"]
        operations: ["CREATE"]
  validations:
    - message: "the StatefulSet would use a volume claim of another workload; if the claim has messages of this MessageQueue, add the label warrenmq.dev/messagequeue with its name"
      expression: |-
        params.metadata.?labels.orValue({}).size() == 0 ||
        !params.metadata.name.matches('^data-' + object.metadata.name + '-[0-9]+$')
---
# Source: warren/templates/admission.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: warren-backend-tls-policies
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
spec:
  failurePolicy: Fail
  matchConditions:
    - name: is-operator
      expression: request.userInfo.username == 'system:serviceaccount:warren:warren'
  matchConstraints:
    resourceRules:
      - apiGroups: ["gateway.networking.k8s.io"]
        apiVersions: ["*"]
        resources: ["backendtlspolicies"]
        operations: ["CREATE","UPDATE"]
  validations:
    - message: "the Warren operator may create only BackendTLSPolicies for the management UI of a broker"
      expression: |-
        object.spec.targetRefs.all(target, target.name == object.metadata.name)
---
# Source: warren/templates/admission.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: warren-certificates
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
spec:
  failurePolicy: Fail
  matchConditions:
    - name: is-operator
      expression: request.userInfo.username == 'system:serviceaccount:warren:warren'
  matchConstraints:
    resourceRules:
      - apiGroups: ["cert-manager.io"]
        apiVersions: ["*"]
        resources: ["certificates"]
        operations: ["CREATE","UPDATE"]
  validations:
    - message: "the Warren operator may request only certificates for brokers"
      expression: |-
        object.spec.secretName == object.metadata.name && object.metadata.name.endsWith('-cert-manager') &&
        !object.spec.?isCA.orValue(false) &&
        object.spec.?usages.orValue(['']).all(usage, usage in ['digital signature', 'server auth'])
---
# Source: warren/templates/admission.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: warren-claims
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
spec:
  failurePolicy: Fail
  matchConditions:
    - name: is-operator
      expression: request.userInfo.username == 'system:serviceaccount:warren:warren'
  matchConstraints:
    resourceRules:
      - apiGroups: [""]
        apiVersions: ["*"]
        resources: ["persistentvolumeclaims"]
        operations: ["CREATE","UPDATE"]
  validations:
    - message: "the Warren operator may change only the size of brokers' volumes, and remove their owners"
      expression: |-
        oldObject != null && object.metadata.name.matches('^data-.+-[0-9]+$') &&
        (oldObject.metadata.?labels.orValue({}).size() == 0 || 'warrenmq.dev/messagequeue' in oldObject.metadata.labels) &&
        object.spec.?volumeName == oldObject.spec.?volumeName && object.metadata.?labels == oldObject.metadata.?labels &&
        object.metadata.?annotations == oldObject.metadata.?annotations &&
        object.metadata.?finalizers == oldObject.metadata.?finalizers &&
        object.metadata.?ownerReferences.orValue([]).all(owner, owner in oldObject.metadata.?ownerReferences.orValue([]))
---
# Source: warren/templates/admission.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: warren-config-maps
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
spec:
  failurePolicy: Fail
  matchConditions:
    - name: is-operator
      expression: request.userInfo.username == 'system:serviceaccount:warren:warren'
  matchConstraints:
    resourceRules:
      - apiGroups: [""]
        apiVersions: ["*"]
        resources: ["configmaps"]
        operations: ["CREATE","UPDATE"]
  variables:
    - name: before
      expression: |-
        oldObject == null ? {} : oldObject.?data.orValue({})
    - name: queue
      expression: |-
        object.metadata.?labels[?'warrenmq.dev/messagequeue'].orValue('')
  validations:
    - message: "the Warren operator may write only ConfigMaps with the configuration and the CA of brokers"
      expression: |-
        object.?data.orValue({}).all(file, file in variables.before ||
          object.metadata.name.endsWith('-ca') && file in ['ca.crt', 'server-name'] ||
          object.metadata.name.endsWith('-config') && (file.matches('^authorities-[0-9a-f]+[.]crt$') ||
            file.startsWith(variables.queue + '-') && file.matches('-[0-9][.]toml$'))) &&
        (object.?binaryData.orValue({}).size() == 0 || oldObject != null && object.?binaryData == oldObject.?binaryData)
---
# Source: warren/templates/admission.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: warren-disruption-budgets
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
spec:
  failurePolicy: Fail
  matchConditions:
    - name: is-operator
      expression: request.userInfo.username == 'system:serviceaccount:warren:warren'
  matchConstraints:
    resourceRules:
      - apiGroups: ["policy"]
        apiVersions: ["*"]
        resources: ["poddisruptionbudgets"]
        operations: ["CREATE","UPDATE"]
  validations:
    - message: "the Warren operator may create only PodDisruptionBudgets for brokers"
      expression: |-
        object.spec.?selector.?matchLabels[?'app.kubernetes.io/name'].orValue('') == 'warren-broker'
---
# Source: warren/templates/admission.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: warren-http-routes
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
spec:
  failurePolicy: Fail
  matchConditions:
    - name: is-operator
      expression: request.userInfo.username == 'system:serviceaccount:warren:warren'
  matchConstraints:
    resourceRules:
      - apiGroups: ["gateway.networking.k8s.io"]
        apiVersions: ["*"]
        resources: ["httproutes"]
        operations: ["CREATE","UPDATE"]
  validations:
    - message: "the Warren operator may create only HTTPRoutes from a Gateway to the management UI of a broker"
      expression: |-
        object.spec.?hostnames.orValue([]).size() == 1 && !object.spec.hostnames[0].startsWith('*') &&
        object.spec.parentRefs.all(parent, parent.kind == 'Gateway') &&
        object.spec.rules.all(rule, !has(rule.filters) && rule.backendRefs.all(backend,
          backend.kind == 'Service' && backend.name == object.metadata.name && !('namespace' in backend) && !has(backend.filters)))
---
# Source: warren/templates/admission.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: warren-network-policies
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
spec:
  failurePolicy: Fail
  matchConditions:
    - name: is-operator
      expression: request.userInfo.username == 'system:serviceaccount:warren:warren'
  matchConstraints:
    resourceRules:
      - apiGroups: ["networking.k8s.io"]
        apiVersions: ["*"]
        resources: ["networkpolicies"]
        operations: ["CREATE","UPDATE"]
  validations:
    - message: "the Warren operator may create only NetworkPolicies for brokers"
      expression: |-
        object.spec.podSelector.?matchLabels[?'app.kubernetes.io/name'].orValue('') == 'warren-broker'
---
# Source: warren/templates/admission.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: warren-objects
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
spec:
  failurePolicy: Fail
  matchConditions:
    - name: is-operator
      expression: request.userInfo.username == 'system:serviceaccount:warren:warren'
    - name: is-not-issued
      expression: |-
        request.resource.resource != 'secrets' ||
        !(object == null ? oldObject : object).metadata.name.endsWith('-cert-manager')
  matchConstraints:
    resourceRules:
      - apiGroups: [""]
        apiVersions: ["*"]
        resources: ["configmaps","secrets","services","serviceaccounts"]
        operations: ["CREATE","UPDATE","DELETE"]
      - apiGroups: ["apps"]
        apiVersions: ["*"]
        resources: ["statefulsets"]
        operations: ["CREATE","UPDATE","DELETE"]
      - apiGroups: ["policy"]
        apiVersions: ["*"]
        resources: ["poddisruptionbudgets"]
        operations: ["CREATE","UPDATE","DELETE"]
      - apiGroups: ["networking.k8s.io"]
        apiVersions: ["*"]
        resources: ["networkpolicies"]
        operations: ["CREATE","UPDATE","DELETE"]
      - apiGroups: ["monitoring.coreos.com"]
        apiVersions: ["*"]
        resources: ["servicemonitors","prometheusrules"]
        operations: ["CREATE","UPDATE","DELETE"]
      - apiGroups: ["gateway.networking.k8s.io"]
        apiVersions: ["*"]
        resources: ["httproutes","backendtlspolicies"]
        operations: ["CREATE","UPDATE","DELETE"]
      - apiGroups: ["cert-manager.io"]
        apiVersions: ["*"]
        resources: ["certificates"]
        operations: ["CREATE","UPDATE","DELETE"]
  variables:
    - name: suffixes
      expression: |-
        {
          'configmaps': ['-config', '-ca'],
          'secrets': ['-default-user', '-ca', '-tls', '-nodes-tls'],
          'services': ['', '-nodes', '-management'],
          'httproutes': ['-management'],
          'backendtlspolicies': ['-management'],
          'serviceaccounts': ['-broker'],
          'statefulsets': [''],
          'poddisruptionbudgets': [''],
          'networkpolicies': [''],
          'servicemonitors': [''],
          'prometheusrules': [''],
          'certificates': ['-cert-manager']
        }
    - name: isLent
      expression: |-
        request.resource.resource == 'services' && request.operation == 'UPDATE' &&
        'warrenmq.dev/redirect-to' in oldObject.metadata.?annotations.orValue({})
    - name: isAlias
      expression: |-
        object != null && request.resource.resource == 'services' &&
        'warrenmq.dev/alias-of' in object.metadata.?annotations.orValue({})
    - name: isCopiedCa
      expression: |-
        object != null && request.resource.resource == 'configmaps' &&
        object.metadata.name.matches('^[-a-z0-9]+[.][-a-z0-9]+-ca$') &&
        object.metadata.?labels[?'app.kubernetes.io/managed-by'].orValue('') == 'warren-operator' &&
        object.metadata.?ownerReferences.orValue([]).exists(owner,
          owner.kind == 'QueueAccess' && owner.apiVersion.startsWith('warrenmq.dev/'))
  validations:
    - message: "the Warren operator may change and delete only objects of MessageQueues"
      expression: |-
        oldObject == null || variables.isLent ||
        oldObject.metadata.?labels[?'app.kubernetes.io/managed-by'].orValue('') == 'warren-operator' ||
        oldObject.metadata.?ownerReferences.orValue([]).exists(owner,
          owner.kind == 'MessageQueue' && owner.apiVersion.startsWith('warrenmq.dev/') && owner.?controller.orValue(false))
    - message: "the Warren operator may write only objects with the owner, the labels and the name of a MessageQueue's objects"
      expression: |-
        object == null ||
        object.metadata.?labels[?'app.kubernetes.io/managed-by'].orValue('') == 'warren-operator' &&
        object.metadata.?ownerReferences.orValue([]).exists(owner,
          owner.kind == 'MessageQueue' && owner.apiVersion.startsWith('warrenmq.dev/') && owner.?controller.orValue(false) &&
          object.metadata.?labels[?'warrenmq.dev/messagequeue'].orValue('') == owner.name &&
          (variables.isAlias ||
            object.metadata.name in variables.suffixes[request.resource.resource].map(suffix, owner.name + suffix))) ||
        variables.isCopiedCa || variables.isLent
---
# Source: warren/templates/admission.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: warren-pod-deletions
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
spec:
  failurePolicy: Fail
  matchConditions:
    - name: is-operator
      expression: request.userInfo.username == 'system:serviceaccount:warren:warren'
  matchConstraints:
    resourceRules:
      - apiGroups: [""]
        apiVersions: ["*"]
        resources: ["pods"]
        operations: ["DELETE"]
  validations:
    - message: "the Warren operator may delete only pods of brokers"
      expression: |-
        oldObject.metadata.?labels[?'app.kubernetes.io/managed-by'].orValue('') == 'warren-operator' &&
        oldObject.metadata.?labels[?'app.kubernetes.io/name'].orValue('') == 'warren-broker'
---
# Source: warren/templates/admission.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: warren-pods
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
spec:
  failurePolicy: Fail
  matchConditions:
    - name: is-operator
      expression: request.userInfo.username == 'system:serviceaccount:warren:warren'
  matchConstraints:
    resourceRules:
      - apiGroups: [""]
        apiVersions: ["*"]
        resources: ["pods"]
        operations: ["CREATE","UPDATE"]
  variables:
    - name: before
      expression: |-
        oldObject.metadata.?annotations.orValue({})
    - name: after
      expression: |-
        object.metadata.?annotations.orValue({})
    - name: own
      expression: |-
        ['controller.kubernetes.io/pod-deletion-cost', 'warrenmq.dev/mounted', 'warrenmq.dev/protected']
    - name: protective
      expression: |-
        {'karpenter.sh/do-not-disrupt': 'true', 'cluster-autoscaler.kubernetes.io/safe-to-evict': 'false'}
  validations:
    - message: "the Warren operator may change only its own annotations of pods"
      expression: |-
        oldObject != null && object.spec == oldObject.spec && object.metadata.?labels == oldObject.metadata.?labels &&
        object.metadata.?ownerReferences == oldObject.metadata.?ownerReferences &&
        object.metadata.?finalizers == oldObject.metadata.?finalizers &&
        variables.after.all(key, key in variables.own || variables.before[?key] == optional.of(variables.after[key]) ||
          variables.protective[?key] == optional.of(variables.after[key])) &&
        variables.before.all(key, key in variables.own || key in variables.protective || key in variables.after)
---
# Source: warren/templates/admission.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: warren-queues
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
spec:
  failurePolicy: Fail
  matchConditions:
    - name: is-operator
      expression: request.userInfo.username == 'system:serviceaccount:warren:warren'
  matchConstraints:
    resourceRules:
      - apiGroups: ["warrenmq.dev"]
        apiVersions: ["*"]
        resources: ["queues"]
        operations: ["UPDATE"]
  validations:
    - message: "the Warren operator may change only its own finalizer on a Queue"
      expression: |-
        object.spec == oldObject.spec &&
        object.metadata.?labels == oldObject.metadata.?labels &&
        object.metadata.?annotations == oldObject.metadata.?annotations &&
        object.metadata.?ownerReferences == oldObject.metadata.?ownerReferences &&
        object.metadata.?finalizers.orValue([]).filter(name, name != 'warrenmq.dev/delete-messages') ==
          oldObject.metadata.?finalizers.orValue([]).filter(name, name != 'warrenmq.dev/delete-messages')
---
# Source: warren/templates/admission.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: warren-secrets
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
spec:
  failurePolicy: Fail
  matchConditions:
    - name: is-operator
      expression: request.userInfo.username == 'system:serviceaccount:warren:warren'
  matchConstraints:
    resourceRules:
      - apiGroups: [""]
        apiVersions: ["*"]
        resources: ["secrets"]
        operations: ["CREATE","UPDATE"]
  validations:
    - message: "the Warren operator may write only Secrets with default users and certificates"
      expression: |-
        object.metadata.name.endsWith('-default-user') && object.type == 'servicebinding.io/rabbitmq' ||
        (object.metadata.name.endsWith('-ca') || object.metadata.name.endsWith('-tls')) && object.type == 'kubernetes.io/tls' ||
        object.metadata.name.endsWith('-cert-manager') && object.type == 'kubernetes.io/tls'
    - message: "the Warren operator may only become an owner of Secrets that cert-manager creates"
      expression: |-
        !object.metadata.name.endsWith('-cert-manager') ||
        oldObject != null && object.?data == oldObject.?data &&
        object.metadata.?labels == oldObject.metadata.?labels && object.metadata.?annotations == oldObject.metadata.?annotations
---
# Source: warren/templates/admission.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: warren-service-monitors
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
spec:
  failurePolicy: Fail
  matchConditions:
    - name: is-operator
      expression: request.userInfo.username == 'system:serviceaccount:warren:warren'
  matchConstraints:
    resourceRules:
      - apiGroups: ["monitoring.coreos.com"]
        apiVersions: ["*"]
        resources: ["servicemonitors"]
        operations: ["CREATE","UPDATE"]
  validations:
    - message: "the Warren operator may create only ServiceMonitors without credentials, except the broker's token for metrics"
      expression: |-
        object.spec.endpoints.all(endpoint, !has(endpoint.bearerTokenFile) && !has(endpoint.bearerTokenSecret) &&
          !has(endpoint.basicAuth) && !has(endpoint.oauth2) && !has(endpoint.tlsConfig) &&
          (!has(endpoint.authorization) ||
            endpoint.authorization.?credentials.?name.orValue('') == object.metadata.name + '-default-user' &&
            endpoint.authorization.?credentials.?key.orValue('') == 'metrics-token'))
---
# Source: warren/templates/admission.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: warren-services
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
spec:
  failurePolicy: Fail
  matchConditions:
    - name: is-operator
      expression: request.userInfo.username == 'system:serviceaccount:warren:warren'
  matchConstraints:
    resourceRules:
      - apiGroups: [""]
        apiVersions: ["*"]
        resources: ["services"]
        operations: ["CREATE","UPDATE"]
  variables:
    - name: permission
      expression: |-
        oldObject == null ? optional.none() : oldObject.metadata.?annotations[?'warrenmq.dev/redirect-to']
  validations:
    - message: "the Warren operator may not set the annotation warrenmq.dev/redirect-to, and may only redirect a Service that has it"
      expression: |-
        object.metadata.?annotations[?'warrenmq.dev/redirect-to'] == variables.permission &&
        (!variables.permission.hasValue() ||
          object.metadata.?labels == oldObject.metadata.?labels &&
          object.metadata.annotations.all(key, key.startsWith('warrenmq.dev/') ||
            key in oldObject.metadata.annotations && object.metadata.annotations[key] == oldObject.metadata.annotations[key]) &&
          oldObject.metadata.annotations.all(key, key.startsWith('warrenmq.dev/') || key in object.metadata.annotations) &&
          object.spec.?loadBalancerSourceRanges == oldObject.spec.?loadBalancerSourceRanges &&
          object.metadata.?ownerReferences == oldObject.metadata.?ownerReferences && object.spec.?type == oldObject.spec.?type)
    - message: "the Warren operator may create only Services that lead to brokers"
      expression: |-
        (object.spec.?selector[?'app.kubernetes.io/name'].orValue('') == 'warren-broker' || variables.permission.hasValue()) &&
        object.spec.?type.orValue('') != 'ExternalName' &&
        (object.spec.?externalIPs.orValue([]).size() == 0 ||
          oldObject != null && object.spec.?externalIPs == oldObject.spec.?externalIPs)
---
# Source: warren/templates/admission.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: warren-sidecar-webhook
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
spec:
  failurePolicy: Fail
  matchConditions:
    - name: is-operator
      expression: request.userInfo.username == 'system:serviceaccount:warren:warren'
  matchConstraints:
    resourceRules:
      - apiGroups: ["admissionregistration.k8s.io"]
        apiVersions: ["*"]
        resources: ["mutatingwebhookconfigurations"]
        operations: ["UPDATE"]
  variables:
    - name: after
      expression: |-
        dyn(object.webhooks[0])
    - name: before
      expression: |-
        dyn(oldObject.webhooks[0])
  validations:
    - message: "the Warren operator may change only the caBundle of its webhook"
      expression: |-
        object.webhooks.size() == 1 && variables.after.size() == variables.before.size() &&
        variables.after.all(field, field == 'clientConfig' || variables.after[field] == variables.before[field]) &&
        variables.after.clientConfig.?service == variables.before.clientConfig.?service
---
# Source: warren/templates/admission.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: warren-stateful-sets
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
spec:
  failurePolicy: Fail
  matchConditions:
    - name: is-operator
      expression: request.userInfo.username == 'system:serviceaccount:warren:warren'
  matchConstraints:
    resourceRules:
      - apiGroups: ["apps"]
        apiVersions: ["*"]
        resources: ["statefulsets"]
        operations: ["CREATE","UPDATE"]
  variables:
    - name: pod
      expression: |-
        object.spec.template.spec
    - name: before
      expression: |-
        oldObject == null ? optional.none() : optional.of(oldObject.spec.template.spec)
    - name: containers
      expression: |-
        variables.pod.containers + variables.pod.?initContainers.orValue([])
    - name: written
      expression: |-
        variables.containers.filter(container,
          !(container in variables.before.?containers.orValue([]) + variables.before.?initContainers.orValue([])))
    - name: contexts
      expression: |-
        variables.written.filter(container, has(container.securityContext)).map(container, dyn(container.securityContext)) +
        (variables.pod.?securityContext == variables.before.?securityContext ? [] : [dyn(variables.pod.securityContext)])
    - name: volumes
      expression: |-
        variables.pod.?volumes.orValue([])
    - name: isBroker
      expression: |-
        variables.pod.?serviceAccountName.orValue('') == object.metadata.name + '-broker'
  validations:
    - message: "the Warren operator may not create pods with the network or the processes of their node"
      expression: |-
        (!variables.pod.?hostNetwork.orValue(false) || variables.before.?hostNetwork.orValue(false)) &&
        (!variables.pod.?hostPID.orValue(false) || variables.before.?hostPID.orValue(false)) &&
        (!variables.pod.?hostIPC.orValue(false) || variables.before.?hostIPC.orValue(false)) &&
        variables.containers.all(container, container.?ports.orValue([]).all(port, port.?hostPort.orValue(0) == 0))
    - message: "the Warren operator may create only pods that run without privileges"
      expression: |-
        variables.pod.?securityContext.?runAsNonRoot.orValue(false) &&
        variables.pod.?securityContext.?seccompProfile.?type.orValue('') != 'Unconfined' &&
        !variables.pod.?securityContext.?windowsOptions.?hostProcess.orValue(false) &&
        variables.containers.all(container,
          container.?securityContext.?runAsNonRoot.orValue(true) && container.?securityContext.?runAsUser.orValue(1) != 0 &&
          !container.?securityContext.?privileged.orValue(false) &&
          !container.?securityContext.?allowPrivilegeEscalation.orValue(true) &&
          container.?securityContext.?seccompProfile.?type.orValue('') != 'Unconfined' &&
          !container.?securityContext.?windowsOptions.?hostProcess.orValue(false) &&
          container.?securityContext.?capabilities.?add.orValue([]).size() == 0)
    - message: "the Warren operator may create only pods that meet the Pod Security Standard \"restricted\""
      expression: |-
        variables.pod.securityContext.?seccompProfile.?type.orValue('') in ['RuntimeDefault', 'Localhost'] &&
        variables.pod.securityContext.?runAsUser.orValue(1) != 0 &&
        variables.contexts.all(context,
          context.?seLinuxOptions.?type.orValue('') in
            ['', 'container_t', 'container_init_t', 'container_kvm_t', 'container_engine_t'] &&
          context.?seLinuxOptions.?user.orValue('') == '' && context.?seLinuxOptions.?role.orValue('') == '' &&
          context.?appArmorProfile.?type.orValue('') != 'Unconfined' &&
          context.?procMount.orValue('Default') == 'Default' && context.?sysctls.orValue([]).size() == 0) &&
        object.spec.template.metadata.?annotations.orValue({}).all(key, value,
          !key.startsWith('container.apparmor.security.beta.kubernetes.io/') || value != 'unconfined') &&
        variables.written.all(container,
          'ALL' in container.?securityContext.?capabilities.?drop.orValue([]) &&
          [container.?livenessProbe, container.?readinessProbe, container.?startupProbe].all(probe,
            probe.?httpGet.?host.orValue('') == '' && probe.?tcpSocket.?host.orValue('') == '') &&
          [container.?lifecycle.?postStart, container.?lifecycle.?preStop].all(hook,
            hook.?httpGet.?host.orValue('') == '' && hook.?tcpSocket.?host.orValue('') == ''))
    - message: "the Warren operator may not mount files of a node or volumes of other workloads"
      expression: |-
        variables.volumes.all(volume,
          has(volume.projected) || has(volume.configMap) || has(volume.secret) || has(volume.downwardAPI) || has(volume.emptyDir) ||
          volume.?csi.?driver.orValue('') == 'secrets-store.csi.k8s.io' && !has(volume.csi.nodePublishSecretRef)) &&
        object.spec.?volumeClaimTemplates.orValue([]).all(claim,
          claim.metadata.name == 'data' && !has(claim.spec.volumeName) && !has(claim.spec.dataSource) && !has(claim.spec.dataSourceRef))
    - message: "the Warren operator may create pods with a token of the ServiceAccount <name>-broker only"
      expression: |-
        (variables.isBroker || variables.pod.?serviceAccountName.orValue('default') in ['', 'default']) &&
        !variables.pod.?automountServiceAccountToken.orValue(true) &&
        (variables.isBroker || variables.volumes.all(volume, !has(volume.csi))) &&
        variables.volumes.all(volume, volume.?projected.?sources.orValue([]).all(source,
          has(source.configMap) || has(source.secret) || has(source.downwardAPI) ||
          has(source.serviceAccountToken) && variables.isBroker))
---
# Source: warren/templates/sidecar.yaml
# Refuses pods that would start without the sidecar, because their applications could not connect.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: warren-sidecar
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
spec:
  failurePolicy: Fail
  matchConstraints:
    objectSelector:
      matchExpressions:
        - key: warrenmq.dev/connect
          operator: Exists
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        resources: [pods]
        operations: [CREATE]
  variables:
    - name: queue
      expression: |-
        object.metadata.labels['warrenmq.dev/connect'] + object.metadata.labels[?'warrenmq.dev/connect-namespace'].optMap(home, '.' + home).orValue('')
  validations:
    - expression: variables.queue.matches('^[a-z]([-a-z0-9]{0,50}[a-z0-9])?([.][a-z0-9]([-a-z0-9]*[a-z0-9])?)?$')
      messageExpression: |-
        "label warrenmq.dev/connect: '" + variables.queue + "' cannot be the name of a MessageQueue; " +
        "use a name from `kubectl get messagequeues --namespace " + request.namespace + "`, or NAME.NAMESPACE for a shared one"
    - expression: "!object.spec.?hostNetwork.orValue(false)"
      message: >-
        a pod with hostNetwork cannot have the Warren sidecar, because other processes on the node could use its login;
        remove hostNetwork, or remove the label warrenmq.dev/connect and connect to the MessageQueue directly
    - expression: |-
        object.spec.?initContainers.orValue([]).exists(container,
          container.name == 'warren' && container.?restartPolicy.orValue('') == 'Always')
      messageExpression: |-
        "the pod has no init container 'warren' with restartPolicy: Always, which is the Warren sidecar; " +
        "a mutating webhook has probably removed it: exclude the pod from that webhook"
---
# Source: warren/templates/admission.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: warren-adopted-claims
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
spec:
  policyName: warren-adopted-claims
  validationActions: [Deny]
  paramRef:
    selector: {"matchExpressions":[{"key":"warrenmq.dev/messagequeue","operator":"DoesNotExist"}]}
    parameterNotFoundAction: Allow
---
# Source: warren/templates/admission.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: warren-backend-tls-policies
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
spec:
  policyName: warren-backend-tls-policies
  validationActions: [Deny]
---
# Source: warren/templates/admission.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: warren-certificates
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
spec:
  policyName: warren-certificates
  validationActions: [Deny]
---
# Source: warren/templates/admission.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: warren-claims
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
spec:
  policyName: warren-claims
  validationActions: [Deny]
---
# Source: warren/templates/admission.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: warren-config-maps
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
spec:
  policyName: warren-config-maps
  validationActions: [Deny]
---
# Source: warren/templates/admission.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: warren-disruption-budgets
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
spec:
  policyName: warren-disruption-budgets
  validationActions: [Deny]
---
# Source: warren/templates/admission.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: warren-http-routes
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
spec:
  policyName: warren-http-routes
  validationActions: [Deny]
---
# Source: warren/templates/admission.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: warren-network-policies
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
spec:
  policyName: warren-network-policies
  validationActions: [Deny]
---
# Source: warren/templates/admission.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: warren-objects
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
spec:
  policyName: warren-objects
  validationActions: [Deny]
---
# Source: warren/templates/admission.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: warren-pod-deletions
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
spec:
  policyName: warren-pod-deletions
  validationActions: [Deny]
---
# Source: warren/templates/admission.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: warren-pods
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
spec:
  policyName: warren-pods
  validationActions: [Deny]
---
# Source: warren/templates/admission.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: warren-queues
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
spec:
  policyName: warren-queues
  validationActions: [Deny]
---
# Source: warren/templates/admission.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: warren-secrets
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
spec:
  policyName: warren-secrets
  validationActions: [Deny]
---
# Source: warren/templates/admission.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: warren-service-monitors
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
spec:
  policyName: warren-service-monitors
  validationActions: [Deny]
---
# Source: warren/templates/admission.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: warren-services
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
spec:
  policyName: warren-services
  validationActions: [Deny]
---
# Source: warren/templates/admission.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: warren-sidecar-webhook
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
spec:
  policyName: warren-sidecar-webhook
  validationActions: [Deny]
---
# Source: warren/templates/admission.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: warren-stateful-sets
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
spec:
  policyName: warren-stateful-sets
  validationActions: [Deny]

---
# Source: warren/templates/sidecar.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: warren-sidecar
  labels:
    app.kubernetes.io/name: warren-operator
    app.kubernetes.io/instance: warren
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: warren-0.1.0
spec:
  policyName: warren-sidecar
  validationActions: [Deny]
