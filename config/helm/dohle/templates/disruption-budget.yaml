apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "dohle.name" . }}
  labels: {{- include "dohle.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "dohle.selector" . | nindent 6 }}
