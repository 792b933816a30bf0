{{- if .Values.rbac.userRoles }}
# Kubernetes adds these rules to its own roles view, edit and admin.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ include "warren.fullname" . }}-messagequeues-view
  labels:
    rbac.authorization.k8s.io/aggregate-to-view: "true"
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
    {{- include "warren.labels" . | nindent 4 }}
rules:
  - apiGroups: [warrenmq.dev]
    resources: [messagequeues, messagequeues/scale, messagequeues/status, queues, queues/status, queueaccesses, queueaccesses/status, migrations, migrations/status]
    verbs: [get, list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ include "warren.fullname" . }}-messagequeues-edit
  labels:
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
    {{- include "warren.labels" . | nindent 4 }}
rules:
  - apiGroups: [warrenmq.dev]
    resources: [messagequeues, messagequeues/scale, queues, queueaccesses, migrations]
    verbs: [create, update, patch, delete, deletecollection]
---
# Lets the operator start a Job per message. A Job can use any ServiceAccount and Secret of its namespace, so the chart binds
# this role nowhere. Owners of namespaces that want Jobs bind it there.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ include "warren.fullname" . }}-jobs
  labels:
    {{- include "warren.labels" . | nindent 4 }}
rules:
  - apiGroups: [batch]
    resources: [cronjobs]
    verbs: [get]
  - apiGroups: [batch]
    resources: [jobs]
    verbs: [list, create]
{{- end }}
