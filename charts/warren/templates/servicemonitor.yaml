{{- if .Values.metrics.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "warren.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "warren.labels" . | nindent 4 }}
    {{- with .Values.metrics.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "warren.selectorLabels" . | nindent 6 }}
  endpoints:
    - port: metrics
      path: /metrics
      # The label namespace of a series is that of its MessageQueue, so that alerts reach its owners.
      honorLabels: true
      authorization:
        credentials:
          name: {{ include "warren.metrics" . }}
          key: token
      interval: {{ .Values.metrics.serviceMonitor.interval }}
{{- end }}
