# Limits for writes by the operator's ServiceAccount. RBAC allows kinds and verbs; these conditions allow contents.
# templates/admission.yaml makes a ValidatingAdmissionPolicy of each entry. The conditions are CEL:
# https://kubernetes.io/docs/reference/access-authn-authz/validating-admission-policy/
#
# Two cases must pass, too. An upgrade of the operator keeps the broker templates of earlier releases.
# And server-side apply keeps fields that a person has added, such as `hostNetwork`.

# Every object belongs to a MessageQueue, before and after the change.
objects:
  resources:
    - {apiGroups: [""], resources: [configmaps, secrets, services, serviceaccounts]}
    - {apiGroups: [apps], resources: [statefulsets]}
    - {apiGroups: [policy], resources: [poddisruptionbudgets]}
    - {apiGroups: [networking.k8s.io], resources: [networkpolicies]}
    - {apiGroups: [monitoring.coreos.com], resources: [servicemonitors, prometheusrules]}
    - {apiGroups: [gateway.networking.k8s.io], resources: [httproutes, backendtlspolicies]}
    - {apiGroups: [cert-manager.io], resources: [certificates]}
  operations: [CREATE, UPDATE, DELETE]
  conditions:
    # The policy `secrets` checks Secrets that cert-manager creates.
    - name: is-not-issued
      expression: |-
        request.resource.resource != 'secrets' ||
        !(object == null ? oldObject : object).metadata.name.endsWith('-cert-manager')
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
    # The Service of an old broker, whose owner permits a migration to redirect it. The policy `services` checks the change.
    - name: isLent
      expression: |-
        request.resource.resource == 'services' && request.operation == 'UPDATE' &&
        'warrenmq.dev/redirect-to' in oldObject.metadata.?annotations.orValue({})
    # A Service in spec.service.aliases has any name.
    - name: isAlias
      expression: |-
        object != null && request.resource.resource == 'services' &&
        'warrenmq.dev/alias-of' in object.metadata.?annotations.orValue({})
    # The CA of a MessageQueue in a namespace that uses it: <name>.<namespace>-ca.
    - name: isCopiedCa
      expression: |-
        object != null && request.resource.resource == 'configmaps' &&
        object.metadata.name.matches('^[-a-z0-9]+[.][-a-z0-9]+-ca$') &&
        object.metadata.?labels[?'app.kubernetes.io/managed-by'].orValue('') == 'warren-operator' &&
        object.metadata.?ownerReferences.orValue([]).exists(owner,
          owner.kind == 'QueueAccess' && owner.apiVersion.startsWith('warrenmq.dev/'))
  validations:
    # The label alone is enough: a backup restores objects without their owners. The owner alone is enough:
    # the operator restores labels that were removed.
    - expression: |-
        oldObject == null || variables.isLent ||
        oldObject.metadata.?labels[?'app.kubernetes.io/managed-by'].orValue('') == 'warren-operator' ||
        oldObject.metadata.?ownerReferences.orValue([]).exists(owner,
          owner.kind == 'MessageQueue' && owner.apiVersion.startsWith('warrenmq.dev/') && owner.?controller.orValue(false))
      message: the Warren operator may change and delete only objects of MessageQueues
    - expression: |-
        object == null ||
        object.metadata.?labels[?'app.kubernetes.io/managed-by'].orValue('') == 'warren-operator' &&
        object.metadata.?ownerReferences.orValue([]).exists(owner,
          owner.kind == 'MessageQueue' && owner.apiVersion.startsWith('warrenmq.dev/') && owner.?controller.orValue(false) &&
          object.metadata.?labels[?'warrenmq.dev/messagequeue'].orValue('') == owner.name &&
          (variables.isAlias ||
            object.metadata.name in variables.suffixes[request.resource.resource].map(suffix, owner.name + suffix))) ||
        variables.isCopiedCa || variables.isLent
      message: the Warren operator may write only objects with the owner, the labels and the name of a MessageQueue's objects

# Applications such as CoreDNS read ConfigMaps by name, so the operator writes only files that brokers read. Entries that a
# person has added stay.
config-maps:
  resources:
    - {apiGroups: [""], resources: [configmaps]}
  operations: [CREATE, UPDATE]
  variables:
    - name: before
      expression: "oldObject == null ? {} : oldObject.?data.orValue({})"
    - name: queue
      expression: "object.metadata.?labels[?'warrenmq.dev/messagequeue'].orValue('')"
  validations:
    - expression: |-
        object.?data.orValue({}).all(file, file in variables.before ||
          object.metadata.name.endsWith('-ca') && file in ['ca.crt', 'server-name'] ||
          object.metadata.name.endsWith('-config') && (file.matches('^authorities-[0-9a-f]+[.]crt$') ||
            file.startsWith(variables.queue + '-') && file.matches('-[0-9][.]toml$'))) &&
        (object.?binaryData.orValue({}).size() == 0 || oldObject != null && object.?binaryData == oldObject.?binaryData)
      message: the Warren operator may write only ConfigMaps with the configuration and the CA of brokers

# Above all no tokens of ServiceAccounts: Kubernetes fills a Secret of that type with one.
secrets:
  resources:
    - {apiGroups: [""], resources: [secrets]}
  operations: [CREATE, UPDATE]
  validations:
    - expression: |-
        object.metadata.name.endsWith('-default-user') && object.type == 'servicebinding.io/rabbitmq' ||
        (object.metadata.name.endsWith('-ca') || object.metadata.name.endsWith('-tls')) && object.type == 'kubernetes.io/tls' ||
        object.metadata.name.endsWith('-cert-manager') && object.type == 'kubernetes.io/tls'
      message: the Warren operator may write only Secrets with default users and certificates
    - expression: |-
        !object.metadata.name.endsWith('-cert-manager') ||
        oldObject != null && object.?data == oldObject.?data &&
        object.metadata.?labels == oldObject.metadata.?labels && object.metadata.?annotations == oldObject.metadata.?annotations
      message: the Warren operator may only become an owner of Secrets that cert-manager creates

# Only annotations: the order in which a ReplicaSet deletes pods, a reason for the kubelet to refresh volumes, and the
# protection of busy consumers from node autoscalers.
pods:
  resources:
    - {apiGroups: [""], resources: [pods]}
  operations: [CREATE, UPDATE]
  variables:
    - name: before
      expression: "oldObject.metadata.?annotations.orValue({})"
    - name: after
      expression: "object.metadata.?annotations.orValue({})"
    - name: own
      expression: "['controller.kubernetes.io/pod-deletion-cost', 'warrenmq.dev/mounted', 'warrenmq.dev/protected']"
    - name: protective
      expression: "{'karpenter.sh/do-not-disrupt': 'true', 'cluster-autoscaler.kubernetes.io/safe-to-evict': 'false'}"
  validations:
    - expression: |-
        oldObject != null && object.spec == oldObject.spec && object.metadata.?labels == oldObject.metadata.?labels &&
        object.metadata.?ownerReferences == oldObject.metadata.?ownerReferences &&
        object.metadata.?finalizers == oldObject.metadata.?finalizers &&
        variables.after.all(key, key in variables.own || variables.before[?key] == optional.of(variables.after[key]) ||
          variables.protective[?key] == optional.of(variables.after[key])) &&
        variables.before.all(key, key in variables.own || key in variables.protective || key in variables.after)
      message: the Warren operator may change only its own annotations of pods

# The operator restarts the brokers of a cluster, and no other pods.
pod-deletions:
  resources:
    - {apiGroups: [""], resources: [pods]}
  operations: [DELETE]
  validations:
    - expression: |-
        oldObject.metadata.?labels[?'app.kubernetes.io/managed-by'].orValue('') == 'warren-operator' &&
        oldObject.metadata.?labels[?'app.kubernetes.io/name'].orValue('') == 'warren-broker'
      message: the Warren operator may delete only pods of brokers

# Pods without access to their node, and without the rights of other ServiceAccounts.
stateful-sets:
  resources:
    - {apiGroups: [apps], resources: [statefulsets]}
  operations: [CREATE, UPDATE]
  variables:
    - name: pod
      expression: object.spec.template.spec
    - name: before
      expression: "oldObject == null ? optional.none() : optional.of(oldObject.spec.template.spec)"
    - name: containers
      expression: variables.pod.containers + variables.pod.?initContainers.orValue([])
    # A container that a person has added stays as it is.
    - name: written
      expression: |-
        variables.containers.filter(container,
          !(container in variables.before.?containers.orValue([]) + variables.before.?initContainers.orValue([])))
    - name: contexts
      expression: |-
        variables.written.filter(container, has(container.securityContext)).map(container, dyn(container.securityContext)) +
        (variables.pod.?securityContext == variables.before.?securityContext ? [] : [dyn(variables.pod.securityContext)])
    - name: volumes
      expression: variables.pod.?volumes.orValue([])
    - name: isBroker
      expression: variables.pod.?serviceAccountName.orValue('') == object.metadata.name + '-broker'
  validations:
    - expression: |-
        (!variables.pod.?hostNetwork.orValue(false) || variables.before.?hostNetwork.orValue(false)) &&
        (!variables.pod.?hostPID.orValue(false) || variables.before.?hostPID.orValue(false)) &&
        (!variables.pod.?hostIPC.orValue(false) || variables.before.?hostIPC.orValue(false)) &&
        variables.containers.all(container, container.?ports.orValue([]).all(port, port.?hostPort.orValue(0) == 0))
      message: the Warren operator may not create pods with the network or the processes of their node
    - expression: |-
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
      message: the Warren operator may create only pods that run without privileges
    # The rest of the Pod Security Standard "restricted".
    - expression: |-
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
      message: the Warren operator may create only pods that meet the Pod Security Standard "restricted"
    - expression: |-
        variables.volumes.all(volume,
          has(volume.projected) || has(volume.configMap) || has(volume.secret) || has(volume.downwardAPI) || has(volume.emptyDir) ||
          volume.?csi.?driver.orValue('') == 'secrets-store.csi.k8s.io' && !has(volume.csi.nodePublishSecretRef)) &&
        object.spec.?volumeClaimTemplates.orValue([]).all(claim,
          claim.metadata.name == 'data' && !has(claim.spec.volumeName) && !has(claim.spec.dataSource) && !has(claim.spec.dataSourceRef))
      message: the Warren operator may not mount files of a node or volumes of other workloads
    - expression: |-
        (variables.isBroker || variables.pod.?serviceAccountName.orValue('default') in ['', 'default']) &&
        !variables.pod.?automountServiceAccountToken.orValue(true) &&
        (variables.isBroker || variables.volumes.all(volume, !has(volume.csi))) &&
        variables.volumes.all(volume, volume.?projected.?sources.orValue([]).all(source,
          has(source.configMap) || has(source.secret) || has(source.downwardAPI) ||
          has(source.serviceAccountToken) && variables.isBroker))
      message: the Warren operator may create pods with a token of the ServiceAccount <name>-broker only

# A new StatefulSet uses all claims with the names that it would give its own. This policy looks at each claim of the
# namespace without the label of a MessageQueue. Other StatefulSets label their claims. A claim without any label was
# restored by a person.
adopted-claims:
  resources:
    - {apiGroups: [apps], resources: [statefulsets]}
  operations: [CREATE]
  parameters:
    kind: {apiVersion: v1, kind: PersistentVolumeClaim}
    selector: {matchExpressions: [{key: warrenmq.dev/messagequeue, operator: DoesNotExist}]}
  validations:
    - expression: |-
        params.metadata.?labels.orValue({}).size() == 0 ||
        !params.metadata.name.matches('^data-' + object.metadata.name + '-[0-9]+$')
      message: >-
        the StatefulSet would use a volume claim of another workload; if the claim has messages of this MessageQueue,
        add the label warrenmq.dev/messagequeue with its name

# The size, and owners that are removed so that a volume outlives its MessageQueue.
claims:
  resources:
    - {apiGroups: [""], resources: [persistentvolumeclaims]}
  operations: [CREATE, UPDATE]
  validations:
    - expression: |-
        oldObject != null && object.metadata.name.matches('^data-.+-[0-9]+$') &&
        (oldObject.metadata.?labels.orValue({}).size() == 0 || 'warrenmq.dev/messagequeue' in oldObject.metadata.labels) &&
        object.spec.?volumeName == oldObject.spec.?volumeName && object.metadata.?labels == oldObject.metadata.?labels &&
        object.metadata.?annotations == oldObject.metadata.?annotations &&
        object.metadata.?finalizers == oldObject.metadata.?finalizers &&
        object.metadata.?ownerReferences.orValue([]).all(owner, owner in oldObject.metadata.?ownerReferences.orValue([]))
      message: the Warren operator may change only the size of brokers' volumes, and remove their owners

services:
  resources:
    - {apiGroups: [""], resources: [services]}
  operations: [CREATE, UPDATE]
  variables:
    - name: permission
      expression: "oldObject == null ? optional.none() : oldObject.metadata.?annotations[?'warrenmq.dev/redirect-to']"
  validations:
    - expression: |-
        object.metadata.?annotations[?'warrenmq.dev/redirect-to'] == variables.permission &&
        (!variables.permission.hasValue() ||
          object.metadata.?labels == oldObject.metadata.?labels &&
          object.metadata.annotations.all(key, key.startsWith('warrenmq.dev/') ||
            key in oldObject.metadata.annotations && object.metadata.annotations[key] == oldObject.metadata.annotations[key]) &&
          oldObject.metadata.annotations.all(key, key.startsWith('warrenmq.dev/') || key in object.metadata.annotations) &&
          object.spec.?loadBalancerSourceRanges == oldObject.spec.?loadBalancerSourceRanges &&
          object.metadata.?ownerReferences == oldObject.metadata.?ownerReferences && object.spec.?type == oldObject.spec.?type)
      message: the Warren operator may not set the annotation warrenmq.dev/redirect-to, and may only redirect a Service that has it
    # An undo restores the selector of the old broker.
    - expression: |-
        (object.spec.?selector[?'app.kubernetes.io/name'].orValue('') == 'warren-broker' || variables.permission.hasValue()) &&
        object.spec.?type.orValue('') != 'ExternalName' &&
        (object.spec.?externalIPs.orValue([]).size() == 0 ||
          oldObject != null && object.spec.?externalIPs == oldObject.spec.?externalIPs)
      message: the Warren operator may create only Services that lead to brokers

network-policies:
  resources:
    - {apiGroups: [networking.k8s.io], resources: [networkpolicies]}
  operations: [CREATE, UPDATE]
  validations:
    - expression: "object.spec.podSelector.?matchLabels[?'app.kubernetes.io/name'].orValue('') == 'warren-broker'"
      message: the Warren operator may create only NetworkPolicies for brokers

# Otherwise the drain of a node could wait forever for pods of other workloads.
disruption-budgets:
  resources:
    - {apiGroups: [policy], resources: [poddisruptionbudgets]}
  operations: [CREATE, UPDATE]
  validations:
    - expression: "object.spec.?selector.?matchLabels[?'app.kubernetes.io/name'].orValue('') == 'warren-broker'"
      message: the Warren operator may create only PodDisruptionBudgets for brokers

# Prometheus sends the files and Secrets that an endpoint names to the scraped address. The only one allowed is the token
# for the metrics of the same MessageQueue.
service-monitors:
  resources:
    - {apiGroups: [monitoring.coreos.com], resources: [servicemonitors]}
  operations: [CREATE, UPDATE]
  validations:
    - expression: |-
        object.spec.endpoints.all(endpoint, !has(endpoint.bearerTokenFile) && !has(endpoint.bearerTokenSecret) &&
          !has(endpoint.basicAuth) && !has(endpoint.oauth2) && !has(endpoint.tlsConfig) &&
          (!has(endpoint.authorization) ||
            endpoint.authorization.?credentials.?name.orValue('') == object.metadata.name + '-default-user' &&
            endpoint.authorization.?credentials.?key.orValue('') == 'metrics-token'))
      message: the Warren operator may create only ServiceMonitors without credentials, except the broker's token for metrics

# Routes to the management UIs of brokers, for one host name. Filters could copy or redirect requests.
http-routes:
  resources:
    - {apiGroups: [gateway.networking.k8s.io], resources: [httproutes]}
  operations: [CREATE, UPDATE]
  validations:
    - expression: |-
        object.spec.?hostnames.orValue([]).size() == 1 && !object.spec.hostnames[0].startsWith('*') &&
        object.spec.parentRefs.all(parent, parent.kind == 'Gateway') &&
        object.spec.rules.all(rule, !has(rule.filters) && rule.backendRefs.all(backend,
          backend.kind == 'Service' && backend.name == object.metadata.name && !('namespace' in backend) && !has(backend.filters)))
      message: the Warren operator may create only HTTPRoutes from a Gateway to the management UI of a broker

backend-tls-policies:
  resources:
    - {apiGroups: [gateway.networking.k8s.io], resources: [backendtlspolicies]}
  operations: [CREATE, UPDATE]
  validations:
    - expression: object.spec.targetRefs.all(target, target.name == object.metadata.name)
      message: the Warren operator may create only BackendTLSPolicies for the management UI of a broker

# Certificates of servers, in a Secret of their own.
certificates:
  resources:
    - {apiGroups: [cert-manager.io], resources: [certificates]}
  operations: [CREATE, UPDATE]
  validations:
    - expression: |-
        object.spec.secretName == object.metadata.name && object.metadata.name.endsWith('-cert-manager') &&
        !object.spec.?isCA.orValue(false) &&
        object.spec.?usages.orValue(['']).all(usage, usage in ['digital signature', 'server auth'])
      message: the Warren operator may request only certificates for brokers

# The operator patches a Queue only to add or remove its own finalizer.
queues:
  resources:
    - {apiGroups: [warrenmq.dev], resources: [queues]}
  operations: [UPDATE]
  validations:
    - expression: |-
        object.spec == oldObject.spec &&
        object.metadata.?labels == oldObject.metadata.?labels &&
        object.metadata.?annotations == oldObject.metadata.?annotations &&
        object.metadata.?ownerReferences == oldObject.metadata.?ownerReferences &&
        object.metadata.?finalizers.orValue([]).filter(name, name != 'warrenmq.dev/delete-messages') ==
          oldObject.metadata.?finalizers.orValue([]).filter(name, name != 'warrenmq.dev/delete-messages')
      message: the Warren operator may change only its own finalizer on a Queue

# With other rules or another address, the sidecar's webhook could change any object in the cluster.
sidecar-webhook:
  resources:
    - {apiGroups: [admissionregistration.k8s.io], resources: [mutatingwebhookconfigurations]}
  operations: [UPDATE]
  variables:
    - name: after
      expression: dyn(object.webhooks[0])
    - name: before
      expression: dyn(oldObject.webhooks[0])
  validations:
    - expression: |-
        object.webhooks.size() == 1 && variables.after.size() == variables.before.size() &&
        variables.after.all(field, field == 'clientConfig' || variables.after[field] == variables.before[field]) &&
        variables.after.clientConfig.?service == variables.before.clientConfig.?service
      message: the Warren operator may change only the caBundle of its webhook
