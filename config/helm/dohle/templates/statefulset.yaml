{{- $name := include "dohle.name" . }}
{{- $secret := .Values.existingSecret | default $name }}
{{- $https := eq (get .Values.options "http.tls" | toString) "true" }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "dohle.labels" . | nindent 4 }}
  # checks.yaml compares these with the values of an upgrade.
  annotations:
    dohle/voters: {{ .Values.voters | quote }}
    dohle/protocol: {{ include "dohle.protocol" . }}
spec:
  replicas: {{ int .Values.brokers }}
  serviceName: {{ $name }}-brokers
  # A new cluster forms only when all voters are running. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  updateStrategy: {type: RollingUpdate}
  minReadySeconds: 5
  selector:
    matchLabels: {{- include "dohle.selector" . | nindent 6 }}
  template:
    metadata:
      {{- /* The ServerDown alert recognizes pods that are scraped through annotations by the label `app`. */}}
      labels: {{ merge (include "dohle.selector" . | fromYaml) (dict "app" "dohle") .Values.podLabels | toJson }}
      {{- $annotations := dict "dohle/config-checksum" (print (include "dohle.options" .) (include "dohle.start" .) | sha256sum) }}
      {{- if not .Values.monitoring.serviceMonitor }}
      {{- $annotations = merge $annotations (dict "prometheus.io/scrape" "true" "prometheus.io/port" "9404" "prometheus.io/scheme" (ternary "https" "http" $https)) }}
      {{- end }}
      annotations: {{ merge (deepCopy .Values.podAnnotations) $annotations | toJson }}
    spec:
      serviceAccountName: {{ $name }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      # Kubernetes must not kill a broker during a clean shutdown.
      terminationGracePeriodSeconds: {{ add 22 (div (get .Values.options "shutdown.timeout.ms" | default 8000) 1000) }}
      securityContext: {{ toJson .Values.podSecurityContext }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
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
                  matchLabels: {{- include "dohle.selector" . | nindent 20 }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ quote . }}
        {{- end }}
      {{- end }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "dohle.selector" . | nindent 14 }}
        {{- if .Values.racks.fromZones }}
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: {{- include "dohle.selector" . | nindent 14 }}
        {{- end }}
      containers:
        - name: dohle
          image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [sh, /etc/dohle/start]
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: HOST_IP
              valueFrom: {fieldRef: {fieldPath: status.hostIP}}
            - name: KAFKA_NODE_ID
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
            - name: KAFKA_ENSEMBLE_SECRET
              valueFrom: {secretKeyRef: {name: {{ quote $secret }}, key: ensemble}}
            {{- if .Values.racks.fromZones }}
            - name: KAFKA_BROKER_RACK
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            {{- end }}
            {{- if and .Values.tls.secretName (not .Values.tls.combinedKey) }}
            - {name: KAFKA_SSL_KEYSTORE_KEY_FILE, value: /etc/dohle-tls/tls.key}
            - {name: KAFKA_SSL_KEYSTORE_CERTIFICATE_CHAIN_FILE, value: /etc/dohle-tls/tls.crt}
            {{- end }}
            {{- if .Values.auth.users }}
            {{- $passwords := list }}
            {{- range $index, $user := .Values.auth.users }}
            {{- $passwords = append $passwords (printf "$(PASSWORD_%d)" $index) }}
            - name: PASSWORD_{{ $index }}
              valueFrom: {secretKeyRef: {name: {{ quote $secret }}, key: password-{{ $user }}}}
            {{- end }}
            - {name: KAFKA_CLIENT_USERS, value: {{ join "," .Values.auth.users | quote }}}
            - {name: KAFKA_CLIENT_PASSWORDS, value: {{ join "," $passwords | quote }}}
            - {name: KAFKA_SASL_ENABLED_MECHANISMS, value: {{ join "," .Values.auth.mechanisms | quote }}}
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
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: config, mountPath: /etc/dohle, readOnly: true}
            {{- if .Values.tls.secretName }}
            - {name: tls, mountPath: /etc/dohle-tls, readOnly: true}
            {{- end }}
            {{- range $index, $mounted := .Values.secretMounts }}
            - {name: secret-{{ $index }}, mountPath: /etc/dohle-secrets/{{ $mounted }}, readOnly: true}
            {{- end }}
      volumes:
        - name: config
          configMap: {name: {{ $name }}}
        {{- with .Values.tls.secretName }}
        - name: tls
          secret: {secretName: {{ quote . }}, defaultMode: 288}  # 0440
        {{- end }}
        {{- range $index, $mounted := .Values.secretMounts }}
        - name: secret-{{ $index }}
          secret: {secretName: {{ quote $mounted }}, defaultMode: 288}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
        # Claims outlive the release, so checks.yaml can compare this with the values of a reinstallation.
        annotations: {dohle/voters: {{ .Values.voters | quote }}}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size }}}
