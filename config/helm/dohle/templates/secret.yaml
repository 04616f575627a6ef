{{- include "dohle.inspect" . }}
{{- if and .online (not .Values.existingSecret) }}
{{- $name := include "dohle.name" . }}
{{- $installed := (lookup "v1" "Secret" .Release.Namespace $name).data | default dict }}
{{- $keys := include "dohle.secretKeys" . | splitList " " }}
{{- /* A pod cannot restart without its keys, so a removed user's password stays until no pod refers to it. */}}
{{- range .pods }}
  {{- range .spec.containers }}
    {{- range .env }}
      {{- $key := dig "valueFrom" "secretKeyRef" "key" "" . }}
      {{- if hasKey $installed $key }}{{ $keys = append $keys $key }}{{ end }}
    {{- end }}
  {{- end }}
{{- end }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "dohle.labels" . | nindent 4 }}
  # The volumes outlive the release, so their passwords must too.
  annotations: {helm.sh/resource-policy: keep}
data:
  {{- range uniq $keys }}
  {{ . }}: {{ get $installed . | default (randAlphaNum 43 | b64enc) | quote }}
  {{- end }}
{{- end }}
