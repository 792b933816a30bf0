{{- if .Values.sidecar.enabled }}
{{- $name := printf "%s-sidecar" (include "warren.fullname" .) }}
{{- $mutatingApi := include "warren.mutatingPolicyApi" . }}
{{- $queue := include "warren.labelledQueue" . }}
{{- $pattern := include "warren.queuePattern" . }}
{{- if $mutatingApi }}
# Adds the sidecar to new pods that name a MessageQueue by label. On clusters without this API, the webhook in webhook.yaml does the same.
apiVersion: {{ $mutatingApi }}
kind: MutatingAdmissionPolicy
metadata:
  name: {{ $name }}
  labels:
    {{- include "warren.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  # A webhook can remove a part of the sidecar. The policy then runs again.
  reinvocationPolicy: IfNeeded
  matchConstraints:
    {{- include "warren.sidecarPods" . | nindent 4 }}
  {{- include "warren.sidecarConditions" . | nindent 2 }}
  variables:
    - name: queue
      expression: |-
        {{ $queue }}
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
              image: {{ include "warren.image" (dict "image" .Values.brokerImage "appVersion" .Chart.AppVersion) | toJson }},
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
                requests: {{ include "warren.amounts" .Values.sidecar.resources.requests }},
                limits: {{ include "warren.amounts" .Values.sidecar.resources.limits }}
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
    {{- $installs := "variables.runsWorker && container.name == 'warren' && container.?command[?0].orValue('') == '/warren-sidecar' &&\n!container.?volumeMounts.orValue([]).exists(mount, mount.mountPath == '/run/warren-bin')" }}
    - patchType: JSONPatch
      jsonPatch:
        expression: |-
          object.spec.initContainers.transformList(index, container,
            {{- $installs | nindent 12 }},
            JSONPatch{op: "add", path: "/spec/initContainers/" + string(index) + "/args",
              value: container.?args.orValue([]) + ["--install=/run/warren-bin"]})
    {{- include "warren.mountWorker" (dict "list" "initContainers" "condition" $installs "fields" `mountPath: "/run/warren-bin"`) | nindent 4 }}
    {{- $needsWorker := "container.?command[?0].orValue('') == '/warren/work' &&\n!container.?volumeMounts.orValue([]).exists(mount, mount.mountPath == '/warren')" }}
    {{- range list "initContainers" "containers" }}
    {{- include "warren.mountWorker" (dict "list" . "condition" $needsWorker "fields" `mountPath: "/warren", readOnly: true`) | nindent 4 }}
    {{- end }}
    {{- with .Values.brokerImage.pullSecrets }}
    - patchType: JSONPatch
      jsonPatch:
        expression: |-
          (has(object.spec.imagePullSecrets) ? [] : [JSONPatch{op: "add", path: "/spec/imagePullSecrets", value: []}]) +
          {{ toJson . }}.filter(secret, !object.spec.?imagePullSecrets.orValue([]).exists(own, own.name == secret.name))
            .map(secret, JSONPatch{op: "add", path: "/spec/imagePullSecrets/-", value: Object.spec.imagePullSecrets{name: secret.name}})
    {{- end }}
---
apiVersion: {{ $mutatingApi }}
kind: MutatingAdmissionPolicyBinding
metadata:
  name: {{ $name }}
  labels:
    {{- include "warren.labels" . | nindent 4 }}
spec:
  policyName: {{ $name }}
---
{{- end }}
# Refuses pods that would start without the sidecar, because their applications could not connect.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name }}
  labels:
    {{- include "warren.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    {{- include "warren.sidecarPods" . | nindent 4 }}
  variables:
    - name: queue
      expression: |-
        {{ $queue }}
  validations:
    - expression: variables.queue.matches({{ $pattern }})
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
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $name }}
  labels:
    {{- include "warren.labels" . | nindent 4 }}
spec:
  policyName: {{ $name }}
  validationActions: [Deny]
{{- end }}
