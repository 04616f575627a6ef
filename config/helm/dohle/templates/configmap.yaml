{{- include "dohle.inspect" . }}
{{- /* Only pods of an earlier chart mount this ConfigMap. It stays unchanged while such a pod exists. Offline, that is unknown, so it is always rendered. */}}
{{- $name := include "dohle.name" . }}
{{- $isNeeded := not .online }}
{{- range .pods }}
  {{- if not (dig "metadata" "annotations" "dohle/options" "" .) }}{{ $isNeeded = true }}{{ end }}
{{- end }}
{{- if $isNeeded }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{- include "dohle.labels" . | nindent 4 }}
data:
  {{- with (lookup "v1" "ConfigMap" .Release.Namespace $name).data }}
  {{- toYaml . | nindent 2 }}
  {{- else }}
  dohle.toml: | {{- include "dohle.options" . | trim | nindent 4 }}
  start: | {{- include "dohle.start" . | nindent 4 }}
  {{- end }}
{{- end }}
