{{- include "dohle.inspect" . }}
{{- /* Loads the new options with the new image before Helm changes anything. By default, only if the upgrade restarts brokers that are on a node. */}}
{{- $isNeeded := false }}
{{- if include "dohle.firstRestart" . }}
  {{- range .pods }}{{ if .spec.nodeName }}{{ $isNeeded = true }}{{ end }}{{ end }}
{{- end }}
{{- $preflight := (.Values.rollout).preflight }}
{{- if ternary $preflight $isNeeded (kindIs "bool" $preflight) }}
{{- $name := include "dohle.name" . }}
{{- $pod := include "dohle.pod" . | fromYaml }}
{{- $broker := first $pod.spec.containers }}
{{- /* The Job has no pod index, zone, claims or certificate, and a new password or token does not exist yet. */}}
{{- $env := list }}
{{- range $broker.env }}
  {{- if has .name (list "KAFKA_NODE_ID" "KAFKA_BROKER_RACK") }}
    {{- $env = append $env (dict "name" .name "value" "0") }}
  {{- else if regexMatch "^(KAFKA_ENSEMBLE_SECRET(_ALTERNATE)?|KAFKA_HTTP_METRICS_TOKEN|PASSWORD_[0-9]+|KAFKA_SSL_KEYSTORE_(KEY|CERTIFICATE_CHAIN)_FILE)$" .name }}
    {{- $env = append $env (dict "name" (trimSuffix "_FILE" .name) "value" "placeholder-for-the-preflight-check") }}
  {{- else }}
    {{- $env = append $env . }}
  {{- end }}
{{- end }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-preflight
  labels: {{- include "dohle.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 240
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels: {{ include "dohle.jobLabels" . }}
      annotations: {{ set (pick $pod.metadata.annotations "dohle/options" "dohle/start" "dohle/pre-stop") "linkerd.io/inject" "disabled" | toJson }}
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      {{- if .pods }}
      # The account may have image pull secrets.
      serviceAccountName: {{ $name }}
      {{- end }}
      {{- include "dohle.podSettings" . | nindent 6 }}
      containers:
        - name: preflight
          {{- include "dohle.containerSettings" . | nindent 10 }}
          resources: {{ include "dohle.jobResources" . }}
          args: [sh, -c, sh /etc/dohle/start config >/dev/null]
          terminationMessagePolicy: FallbackToLogsOnError
          env: {{ toJson $env }}
          envFrom: {{ $broker.envFrom | default list | toJson }}
          {{- /* A mount without a volume here belongs to a claim of the StatefulSet. */}}
          {{- $volumes := dict }}
          {{- range $pod.spec.volumes }}{{ if ne .name "tls" }}{{ $_ := set $volumes .name . }}{{ end }}{{ end }}
          volumeMounts:
            {{- range $broker.volumeMounts }}
            {{- if hasKey $volumes .name }}
            - {{ toJson . }}
            {{- end }}
            {{- end }}
      volumes:
        {{- range $volumes }}
        - {{ toJson . }}
        {{- end }}
{{- end }}
