apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "dohle.name" . }}
  labels: {{- include "dohle.labels" . | nindent 4 }}
data:
  dohle.toml: | {{- include "dohle.options" . | trim | nindent 4 }}
  start: | {{- include "dohle.start" . | nindent 4 }}
