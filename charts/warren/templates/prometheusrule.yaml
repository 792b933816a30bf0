{{- if .Values.metrics.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "warren.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "warren.labels" . | nindent 4 }}
    {{- with .Values.metrics.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- /* Each release alerts for its own operator. */}}
  {{- $service := printf "%s-metrics" (include "warren.fullname" . | trunc 55 | trimSuffix "-") }}
  {{- $leader := printf "warren_operator_leader{namespace=%q, service=%q}" .Release.Namespace $service }}
  {{- $degraded := printf "warren_operator_message_queue_degraded{service=%q}" $service }}
  {{- $teams := printf "warren_operator_teams_without_broker{namespace=%q, service=%q}" .Release.Namespace $service }}
  {{- .Files.Get "alerts.yaml" | replace "warren_operator_leader" $leader | replace "warren_operator_message_queue_degraded" $degraded | replace "warren_operator_teams_without_broker" $teams | fromYaml | toYaml | nindent 2 }}
{{- end }}
