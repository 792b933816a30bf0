{{- with $name := include "warren.webhook" . }}
{{- $pods := include "warren.sidecarPods" $ | fromYaml }}
# Adds the sidecar on clusters without mutating admission policies. Each operator pod adds its certificate to caBundle.
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata:
  name: {{ $name }}
  labels:
    {{- include "warren.labels" $ | nindent 4 }}
webhooks:
  - name: sidecar.warrenmq.dev
    admissionReviewVersions: [v1]
    sideEffects: None
    # Only labelled pods depend on the operator, and they couldn't connect without the sidecar.
    failurePolicy: Fail
    # Another webhook can remove a part of the sidecar. This one then runs again.
    reinvocationPolicy: IfNeeded
    clientConfig:
      service:
        name: {{ $name }}
        namespace: {{ $.Release.Namespace }}
        path: /inject
    rules: {{ toJson $pods.resourceRules }}
    {{- omit $pods "resourceRules" | toYaml | nindent 4 }}
    {{- include "warren.sidecarConditions" $ | nindent 4 }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "warren.labels" $ | nindent 4 }}
spec:
  selector:
    {{- include "warren.selectorLabels" $ | nindent 4 }}
  ports:
    - name: webhook
      port: 443
      targetPort: webhook
{{- if $.Values.rbac.create }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}
  labels:
    {{- include "warren.labels" $ | nindent 4 }}
rules:
  # admission-policies.yaml limits the patch to caBundle.
  - apiGroups: [admissionregistration.k8s.io]
    resources: [mutatingwebhookconfigurations]
    resourceNames: [{{ $name }}]
    verbs: [get, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $name }}
  labels:
    {{- include "warren.labels" $ | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {{ $name }}
subjects:
  - kind: ServiceAccount
    name: {{ include "warren.serviceAccountName" $ }}
    namespace: {{ $.Release.Namespace }}
{{- end }}
{{- end }}
