{{- if not .Values.existingSecret }}
{{- $installed := (lookup "v1" "Secret" .Release.Namespace (include "dohle.name" .)).data | default dict }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "dohle.name" . }}
  labels: {{- include "dohle.labels" . | nindent 4 }}
  # The volumes outlive the release, so their passwords must too.
  annotations: {helm.sh/resource-policy: keep}
data:
  ensemble: {{ get $installed "ensemble" | default (randAlphaNum 43 | b64enc) | quote }}
  {{- range .Values.auth.users }}
  password-{{ . }}: {{ get $installed (printf "password-%s" .) | default (randAlphaNum 32 | b64enc) | quote }}
  {{- end }}
{{- end }}
