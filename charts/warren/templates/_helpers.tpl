{{/* Name of the chart, at most 63 characters. */}}
{{- define "warren.name" -}}
{{- default .Chart.Name .Values.nameOverride | trunc 63 | trimSuffix "-" -}}
{{- end -}}

{{/* Full name of the release's objects: the release's name, with the chart's name unless it is part of it. */}}
{{- define "warren.fullname" -}}
{{- $name := include "warren.name" . -}}
{{- if .Values.fullnameOverride -}}
{{- .Values.fullnameOverride | trunc 63 | trimSuffix "-" -}}
{{- else if contains $name .Release.Name -}}
{{- .Release.Name | trunc 63 | trimSuffix "-" -}}
{{- else -}}
{{- printf "%s-%s" .Release.Name $name | trunc 63 | trimSuffix "-" -}}
{{- end -}}
{{- end -}}

{{/* Labels that select the operator's pod; they never change. */}}
{{- define "warren.selectorLabels" -}}
app.kubernetes.io/name: {{ include "warren.name" . }}-operator
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end -}}

{{/* Labels of every object. */}}
{{- define "warren.labels" -}}
{{ include "warren.selectorLabels" . }}
app.kubernetes.io/component: operator
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" | trunc 63 }}
{{- with .Values.commonLabels }}
{{ toYaml . }}
{{- end }}
{{- end -}}

{{- define "warren.serviceAccountName" -}}
{{- if .Values.serviceAccount.create -}}
{{- default (include "warren.fullname" .) .Values.serviceAccount.name -}}
{{- else -}}
{{- default "default" .Values.serviceAccount.name -}}
{{- end -}}
{{- end -}}

{{/* Reference of an image: (dict "image" <values> "appVersion" <text>). */}}
{{- define "warren.image" -}}
{{- if .image.digest -}}
{{- printf "%s@%s" .image.repository .image.digest -}}
{{- else -}}
{{- printf "%s:%s" .image.repository (default .appVersion .image.tag) -}}
{{- end -}}
{{- end -}}

{{/* Not empty: the operator gives brokers the right to ask about tokens. */}}
{{- define "warren.tokenReviews" -}}
{{- $mode := .Values.rbac.tokenReviews -}}
{{- if or (eq $mode "always") (and (eq $mode "auto") (not .Values.watchNamespaces)) -}}
true
{{- end -}}
{{- end -}}

{{/*
Rights of the operator in the namespaces that it watches. The operator reads Secrets by name and cannot list them.
These rules allow kinds and verbs. admission-policies.yaml limits the contents of writes.
*/}}
{{- define "warren.rules" -}}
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
{{- range .Values.consumers.scaleTargets }}
- apiGroups: [{{ .apiGroup | quote }}]
  resources: [{{ printf "%s/scale" .resource }}]
  verbs: [get, patch]
{{- end }}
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
  verbs: [get, list, watch, {{ if .Values.rbac.routes }}create, patch, {{ end }}delete]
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
{{- end -}}

{{/* New pods that name a MessageQueue by label, in the namespaces that the operator watches. */}}
{{- define "warren.sidecarPods" -}}
{{- with .Values.watchNamespaces -}}
namespaceSelector:
  matchExpressions:
    - key: kubernetes.io/metadata.name
      operator: In
      values: {{ toJson . }}
{{ end -}}
objectSelector:
  matchExpressions:
    - key: warrenmq.dev/connect
      operator: Exists
resourceRules:
  - apiGroups: [""]
    apiVersions: [v1]
    resources: [pods]
    operations: [CREATE]
{{- end -}}

{{/* Amounts of resources as a map of texts. */}}
{{- define "warren.amounts" -}}
{{- $amounts := dict -}}
{{- range $resource, $amount := . -}}
{{- $_ := set $amounts $resource (toString $amount) -}}
{{- end -}}
{{- toJson $amounts -}}
{{- end -}}

{{/* The API version of mutating admission policies, or nothing. Before Kubernetes 1.36, an administrator must enable them. */}}
{{- define "warren.mutatingPolicyApi" -}}
{{- if .Capabilities.APIVersions.Has "admissionregistration.k8s.io/v1/MutatingAdmissionPolicy" -}}
admissionregistration.k8s.io/v1
{{- else if .Capabilities.APIVersions.Has "admissionregistration.k8s.io/v1beta1/MutatingAdmissionPolicy" -}}
admissionregistration.k8s.io/v1beta1
{{- end -}}
{{- end -}}

{{/* The name of the sidecar's webhook and its Service, or nothing if the cluster doesn't need one. */}}
{{- define "warren.webhook" -}}
{{- if and .Values.sidecar.enabled (not (include "warren.mutatingPolicyApi" .)) -}}
{{ include "warren.fullname" . | trunc 55 | trimSuffix "-" }}-sidecar
{{- end -}}
{{- end -}}

{{/* The name of the metrics Service, and of the Secret with the token for the metrics of tenants. */}}
{{- define "warren.metrics" -}}
{{ include "warren.fullname" . | trunc 55 | trimSuffix "-" }}-metrics
{{- end -}}

{{/* CEL for the MessageQueue in a pod's labels: NAME in its own namespace, or NAME.NAMESPACE for a shared one. */}}
{{- define "warren.labelledQueue" -}}
object.metadata.labels['warrenmq.dev/connect'] + object.metadata.labels[?'warrenmq.dev/connect-namespace'].optMap(home, '.' + home).orValue('')
{{- end -}}

{{- define "warren.queuePattern" -}}
'^[a-z]([-a-z0-9]{0,50}[a-z0-9])?([.][a-z0-9]([-a-z0-9]*[a-z0-9])?)?$'
{{- end -}}

{{/* The labelled pods that can have a sidecar. A ValidatingAdmissionPolicy refuses the others, and explains why. */}}
{{- define "warren.sidecarConditions" -}}
matchConditions:
  - name: names-a-queue
    expression: |-
      ({{ include "warren.labelledQueue" . }}).matches({{ include "warren.queuePattern" . }})
  - name: has-its-own-network
    expression: "!object.spec.?hostNetwork.orValue(false)"
{{- end -}}

{{/*
A mutation that mounts the volume warren-bin, with these .fields, in each container of .list that meets .condition.
It creates a missing list in a separate patch, because the API server panics if a patch's value is a list of objects.
*/}}
{{- define "warren.mountWorker" -}}
- patchType: JSONPatch
  jsonPatch:
    expression: |-
      object.spec.?{{ .list }}.orValue([]).transformList(index, container,
        {{- .condition | nindent 8 }} && !has(container.volumeMounts),
        JSONPatch{op: "add", path: "/spec/{{ .list }}/" + string(index) + "/volumeMounts", value: []}) +
      object.spec.?{{ .list }}.orValue([]).transformList(index, container,
        {{- .condition | nindent 8 }},
        JSONPatch{op: "add", path: "/spec/{{ .list }}/" + string(index) + "/volumeMounts/-",
          value: Object.spec.{{ .list }}.volumeMounts{name: "warren-bin", {{ .fields }}}})
{{- end -}}
