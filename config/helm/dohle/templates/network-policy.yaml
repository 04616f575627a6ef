{{- if (.Values.networkPolicy).enabled }}
{{- $clients := .Values.networkPolicy.clients | default (list (dict "podSelector" dict)) }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "dohle.name" . }}
  labels: {{- include "dohle.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "dohle.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{- include "dohle.selector" . | nindent 14 }}
    - ports: [{port: 9092}]
      from: {{ toJson $clients }}
    - ports: [{port: 9404}]
      from: {{ .Values.networkPolicy.httpClients | default $clients | toJson }}
    {{- if .Values.external.type }}
    - ports: [{port: 9094}]
      {{- with .Values.networkPolicy.externalClients }}
      from: {{ toJson . }}
      {{- end }}
    {{- end }}
{{- end }}
