{{- if .Values.admissionPolicies.enabled }}
{{- $operator := printf "system:serviceaccount:%s:%s" .Release.Namespace (include "warren.serviceAccountName" .) }}
{{- range $name, $policy := .Files.Get "admission-policies.yaml" | fromYaml }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ include "warren.fullname" $ }}-{{ $name }}
  labels:
    {{- include "warren.labels" $ | nindent 4 }}
spec:
  failurePolicy: Fail
  {{- with $policy.parameters }}
  paramKind: {{ toJson .kind }}
  {{- end }}
  matchConditions:
    - name: is-operator
      expression: request.userInfo.username == '{{ $operator }}'
    {{- range $policy.conditions }}
    - name: {{ .name }}
      expression: |-
        {{- .expression | nindent 8 }}
    {{- end }}
  matchConstraints:
    resourceRules:
      {{- range $policy.resources }}
      - apiGroups: {{ toJson .apiGroups }}
        apiVersions: ["*"]
        resources: {{ toJson .resources }}
        operations: {{ toJson $policy.operations }}
      {{- end }}
  {{- with $policy.variables }}
  variables:
    {{- range . }}
    - name: {{ .name }}
      expression: |-
        {{- .expression | nindent 8 }}
    {{- end }}
  {{- end }}
  validations:
    {{- range $policy.validations }}
    - message: {{ .message | quote }}
      expression: |-
        {{- .expression | nindent 8 }}
    {{- end }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ include "warren.fullname" $ }}-{{ $name }}
  labels:
    {{- include "warren.labels" $ | nindent 4 }}
spec:
  policyName: {{ include "warren.fullname" $ }}-{{ $name }}
  validationActions: [Deny]
  {{- with $policy.parameters }}
  paramRef:
    selector: {{ toJson .selector }}
    parameterNotFoundAction: Allow
  {{- end }}
{{- end }}
{{- end }}
