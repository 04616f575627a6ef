{{/* A broker's pod. Its options are annotations, so an upgrade cannot change them under a pod that it has not replaced. */}}
{{- define "dohle.pod" -}}
{{- $name := include "dohle.name" . }}
{{- $secret := .Values.existingSecret | default $name }}
{{- $https := eq (get .Values.options "http.tls" | toString) "true" }}
{{- $shutdownSeconds := add 22 (div (get .Values.options "shutdown.timeout.ms" | default 8000) 1000) }}
{{- $waitSeconds := include "dohle.stopWaitSeconds" . | int }}
metadata:
  {{- /* The ServerDown alert recognizes pods that are scraped through annotations by the label `app`. */}}
  labels: {{ merge (include "dohle.selector" . | fromYaml) (dict "app" "dohle") .Values.podLabels (.Values.commonLabels | default dict) | toJson }}
  {{- $annotations := dict "dohle/options" (include "dohle.options" . | trim) "dohle/start" (include "dohle.start" .) "kubectl.kubernetes.io/default-container" "dohle" }}
  {{- if $waitSeconds }}
  {{- $_ := set $annotations "dohle/pre-stop" (.Files.Get "pre-stop.sh" | replace "\r" "") }}
  {{- end }}
  {{- if not .Values.monitoring.serviceMonitor }}
  {{- $annotations = merge $annotations (dict "prometheus.io/scrape" "true" "prometheus.io/port" "9404" "prometheus.io/scheme" (ternary "https" "http" $https)) }}
  {{- end }}
  annotations: {{ merge (deepCopy .Values.podAnnotations) $annotations | toJson }}
spec:
  serviceAccountName: {{ $name }}
  automountServiceAccountToken: false
  {{- include "dohle.podSettings" . | nindent 2 }}
  # Kubernetes must not kill a broker during a clean shutdown.
  terminationGracePeriodSeconds: {{ add $shutdownSeconds $waitSeconds }}
  {{- if .Values.affinity }}
  affinity: {{ toJson .Values.affinity }}
  {{- else }}
  # A spread constraint for zones would disable the one for hosts on Kubernetes nodes that have no zone.
  affinity:
    podAntiAffinity:
      preferredDuringSchedulingIgnoredDuringExecution:
        - weight: 100
          podAffinityTerm:
            topologyKey: topology.kubernetes.io/zone
            labelSelector:
              matchLabels: {{- include "dohle.selector" . | nindent 16 }}
  {{- end }}
  {{- with .Values.priorityClassName }}
  priorityClassName: {{ quote . }}
  {{- end }}
  topologySpreadConstraints:
    - maxSkew: 1
      topologyKey: kubernetes.io/hostname
      whenUnsatisfiable: ScheduleAnyway
      labelSelector:
        matchLabels: {{- include "dohle.selector" . | nindent 10 }}
    {{- if .Values.racks.fromZones }}
    - maxSkew: 1
      topologyKey: topology.kubernetes.io/zone
      whenUnsatisfiable: DoNotSchedule
      labelSelector:
        matchLabels: {{- include "dohle.selector" . | nindent 10 }}
    {{- end }}
  {{- with .Values.initContainers }}
  initContainers: {{ toJson . }}
  {{- end }}
  containers:
    - name: dohle
      {{- include "dohle.containerSettings" . | nindent 6 }}
      args: [sh, /etc/dohle/start]
      env:
        - name: POD
          valueFrom: {fieldRef: {fieldPath: metadata.name}}
        - name: HOST_IP
          valueFrom: {fieldRef: {fieldPath: status.hostIP}}
        - name: KAFKA_NODE_ID
          valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
        - name: KAFKA_ENSEMBLE_SECRET
          valueFrom: {secretKeyRef: {name: {{ quote $secret }}, key: {{ include "dohle.peerSecretKeys" . | splitList " " | first }}}}
        {{- with (.Values.peers).alternateSecretKey }}
        - name: KAFKA_ENSEMBLE_SECRET_ALTERNATE
          valueFrom: {secretKeyRef: {name: {{ quote $secret }}, key: {{ . }}}}
        {{- end }}
        {{- if .Values.racks.fromZones }}
        - name: KAFKA_BROKER_RACK
          valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
        {{- end }}
        {{- if and .Values.tls.secretName (not (include "dohle.combinedKey" .)) }}
        - {name: KAFKA_SSL_KEYSTORE_KEY_FILE, value: /etc/dohle-tls/tls.key}
        - {name: KAFKA_SSL_KEYSTORE_CERTIFICATE_CHAIN_FILE, value: /etc/dohle-tls/tls.crt}
        {{- end }}
        {{- if .Values.auth.users }}
        {{- $passwords := list }}
        {{- $users := list }}
        {{- range $index, $user := .Values.auth.users }}
        {{- $users = append $users (printf "%s=$(PASSWORD_%d)" $user $index) }}
        {{- $passwords = append $passwords (printf "$(PASSWORD_%d)" $index) }}
        - name: PASSWORD_{{ $index }}
          valueFrom: {secretKeyRef: {name: {{ quote $secret }}, key: password-{{ $user }}}}
        {{- end }}
        - {name: KAFKA_CLIENT_USERS, value: {{ join "," .Values.auth.users | quote }}}
        - {name: KAFKA_CLIENT_PASSWORDS, value: {{ join "," $passwords | quote }}}
        - {name: KAFKA_SASL_ENABLED_MECHANISMS, value: {{ join "," .Values.auth.mechanisms | quote }}}
        {{- if and .features.manageUsers (include "dohle.hasScram" .) }}
        - {name: KAFKA_DECLARED_USERS, value: {{ join "," $users | quote }}}
        {{- end }}
        {{- end }}
        - {name: KAFKA_DECLARED_ACLS, value: {{ join ";" .Values.auth.acls | default "none" | quote }}}
        - {name: KAFKA_DECLARED_QUOTAS, value: {{ join ";" .Values.quotas | default "none" | quote }}}
        {{- /* Offline, the key alone enables the login, so a move to existingSecret does not open the console. */}}
        {{- if or (include "dohle.hasConsolePassword" .) (not (or .online .Values.auth.users (kindIs "bool" (.Values.console).login))) }}
        - name: KAFKA_CONSOLE_PASSWORD
          valueFrom: {secretKeyRef: {name: {{ quote $secret }}, key: console-password, optional: true}}
        {{- end }}
        {{- if include "dohle.metricsNeedLogin" . }}
        - name: KAFKA_HTTP_METRICS_TOKEN
          valueFrom: {secretKeyRef: {name: {{ quote $secret }}, key: metrics-token, optional: {{ not (include "dohle.scrapesWithToken" .) }}}}
        {{- end }}
        {{- range .Values.env }}
        - {{ toJson . }}
        {{- end }}
      {{- with .Values.tieredStorage.credentialsSecret }}
      envFrom:
        - secretRef: {name: {{ quote . }}}
      {{- end }}
      ports:
        - {name: kafka, containerPort: 9092}
        - {name: ensemble, containerPort: 9192}
        - {name: http, containerPort: 9404}
        {{- if .Values.external.type }}
        - {name: external, containerPort: 9094}
        {{- end }}
      resources: {{ toJson .Values.resources }}
      # An update or a node drain continues only when this broker has caught up.
      readinessProbe:
        httpGet: {path: /health/in-sync, port: http, scheme: {{ ternary "HTTPS" "HTTP" $https }}}
        periodSeconds: 2
        timeoutSeconds: 2
      livenessProbe:
        httpGet: {path: /health/live, port: http, scheme: {{ ternary "HTTPS" "HTTP" $https }}}
        timeoutSeconds: 5
        failureThreshold: 6
      {{- if $waitSeconds }}
        # The restart of a hung broker must not wait for the pod's grace period.
        terminationGracePeriodSeconds: {{ $shutdownSeconds }}
      lifecycle:
        preStop:
          exec:
            command: {{ list "sh" "/etc/dohle/pre-stop" $name (include "dohle.domain" .) (toString .Values.voters) | toJson }}
      {{- end }}
      volumeMounts:
        - {name: data, mountPath: /data}
        {{- if (.Values.storage.journal).size }}
        - {name: journal, mountPath: /journal}
        {{- end }}
        - {name: config, mountPath: /etc/dohle, readOnly: true}
        {{- if include "dohle.peerTlsSecret" . }}
        - {name: tls, mountPath: /etc/dohle-tls, readOnly: true}
        {{- end }}
        {{- range $index, $mounted := .Values.secretMounts }}
        - {name: secret-{{ $index }}, mountPath: /etc/dohle-secrets/{{ $mounted }}, readOnly: true}
        {{- end }}
        {{- range .Values.extraVolumeMounts }}
        - {{ toJson . }}
        {{- end }}
    {{- range .Values.extraContainers }}
    - {{ toJson . }}
    {{- end }}
  volumes:
    - name: config
      downwardAPI:
        items:
          - {path: dohle.toml, fieldRef: {fieldPath: "metadata.annotations['dohle/options']"}}
          - {path: start, fieldRef: {fieldPath: "metadata.annotations['dohle/start']"}}
          {{- if $waitSeconds }}
          - {path: pre-stop, fieldRef: {fieldPath: "metadata.annotations['dohle/pre-stop']"}}
          - {path: stopping/pod, fieldRef: {fieldPath: metadata.name}}
          {{- end }}
    {{- with include "dohle.peerTlsSecret" . }}
    - name: tls
      secret: {secretName: {{ quote . }}, defaultMode: 288}  # 0440
    {{- end }}
    {{- range $index, $mounted := .Values.secretMounts }}
    - name: secret-{{ $index }}
      secret: {secretName: {{ quote $mounted }}, defaultMode: 288}
    {{- end }}
    {{- range .Values.extraVolumes }}
    - {{ toJson . }}
    {{- end }}
{{- end -}}

{{/* The settings that brokers and Jobs share. */}}
{{- define "dohle.podSettings" -}}
enableServiceLinks: false
securityContext: {{ toJson .Values.podSecurityContext }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- end -}}

{{- define "dohle.containerSettings" -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end -}}

{{/* A Job's pod must not match the brokers' selector, and a service mesh's sidecar would keep it from finishing. */}}
{{- define "dohle.jobLabels" -}}
{{ merge (dict "app.kubernetes.io/name" "dohle-job" "sidecar.istio.io/inject" "false") .Values.podLabels (include "dohle.labels" . | fromYaml) | toJson }}
{{- end -}}

{{- define "dohle.jobResources" -}}
{requests: {cpu: 100m, memory: 128Mi}, limits: {cpu: 500m, memory: 512Mi}}
{{- end -}}
