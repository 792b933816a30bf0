apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "warren.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "warren.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  {{- if gt (int .Values.replicas) 1 }}
  strategy:
    type: RollingUpdate
    rollingUpdate:
      maxSurge: 1
      maxUnavailable: 1
  {{- else }}
  # Without a Lease, the old and the new pod must not run at the same time.
  strategy:
    type: Recreate
  {{- end }}
  selector:
    matchLabels:
      {{- include "warren.selectorLabels" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "warren.labels" . | nindent 8 }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        kubectl.kubernetes.io/default-container: operator
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      serviceAccountName: {{ include "warren.serviceAccountName" . }}
      enableServiceLinks: false
      terminationGracePeriodSeconds: 30
      securityContext:
        # The image sets the user, and OpenShift replaces it by one of the namespace.
        runAsNonRoot: true
        seccompProfile:
          type: RuntimeDefault
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      containers:
        - name: operator
          image: {{ include "warren.image" (dict "image" .Values.image "appVersion" .Chart.AppVersion) | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [/warren-operator]
          args: [run]
          env:
            - name: WARREN_BROKER_IMAGE
              value: {{ include "warren.image" (dict "image" .Values.brokerImage "appVersion" .Chart.AppVersion) | quote }}
            {{- with .Values.brokerImage.pullSecrets }}
            - name: WARREN_BROKER_IMAGE_PULL_SECRETS
              value: {{ range $index, $secret := . }}{{ if $index }},{{ end }}{{ $secret.name }}{{ end }}
            {{- end }}
            - name: WARREN_NAMESPACE
              value: {{ .Release.Namespace | quote }}
            - name: WARREN_SERVICE_ACCOUNT
              value: {{ printf "%s:%s" .Release.Namespace (include "warren.serviceAccountName" .) | quote }}
            - name: WARREN_JOB_ROLE
              value: {{ include "warren.fullname" . }}-jobs
            - name: WARREN_CLUSTER_DOMAIN
              value: {{ .Values.clusterDomain | quote }}
            {{- with .Values.runbookUrl }}
            - name: WARREN_RUNBOOK_URL
              value: {{ . | quote }}
            {{- end }}
            - name: WARREN_NAME
              value: {{ printf "%s/%s" .Release.Namespace (include "warren.fullname" .) | quote }}
            {{- if gt (int .Values.replicas) 1 }}
            - name: WARREN_LEASE
              value: {{ printf "%s/%s" .Release.Namespace (include "warren.fullname" .) | quote }}
            {{- end }}
            - name: WARREN_IDENTITY
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            {{- with include "warren.webhook" . }}
            - name: WARREN_WEBHOOK
              value: {{ . }}
            - name: WARREN_SIDECAR_RESOURCES
              value: {{ printf `{"requests":%s,"limits":%s}` (include "warren.amounts" $.Values.sidecar.resources.requests) (include "warren.amounts" $.Values.sidecar.resources.limits) | quote }}
            {{- end }}
            {{- if .Values.metrics.service.enabled }}
            - name: WARREN_METRICS_TOKEN_FILE
              value: /run/metrics/token
            {{- end }}
            {{- if include "warren.tokenReviews" . }}
            - name: WARREN_TOKEN_REVIEW_BINDING
              value: {{ include "warren.fullname" . }}-token-reviews
            {{- end }}
            {{- with .Values.watchNamespaces }}
            - name: WARREN_WATCH_NAMESPACES
              value: {{ join "," . | quote }}
            {{- end }}
            - name: WARREN_LOG
              value: {{ .Values.log.filter | quote }}
            - name: WARREN_LOG_FORMAT
              value: {{ .Values.log.format | quote }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - name: http
              containerPort: 8080
          {{- if include "warren.webhook" . }}
            - name: webhook
              containerPort: 10250
          # The API server may call this pod until it has left the Service.
          lifecycle:
            preStop:
              sleep:
                seconds: 3
          {{- end }}
          livenessProbe:
            httpGet:
              path: /livez
              port: http
          readinessProbe:
            httpGet:
              path: /readyz
              port: http
            periodSeconds: 2
          {{- with .Values.resources }}
          resources:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
      {{- if .Values.metrics.service.enabled }}
          volumeMounts:
            - name: metrics-token
              mountPath: /run/metrics
              readOnly: true
      volumes:
        - name: metrics-token
          secret:
            secretName: {{ include "warren.metrics" . }}
            optional: true
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- if .Values.affinity }}
      affinity:
        {{- toYaml .Values.affinity | nindent 8 }}
      {{- else if gt (int .Values.replicas) 1 }}
      # Operator pods run on different nodes, if possible.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    {{- include "warren.selectorLabels" . | nindent 20 }}
      {{- end }}
      {{- with .Values.topologySpreadConstraints }}
      topologySpreadConstraints:
        {{- toYaml . | nindent 8 }}
      {{- end }}
