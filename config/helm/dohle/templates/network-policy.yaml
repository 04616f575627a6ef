{{- include "dohle.inspect" . }}
{{- if .features.networkPolicy }}
{{- $values := .Values.networkPolicy | default dict }}
{{- $clients := $values.clients | default (list (dict "podSelector" dict)) }}
{{- $httpClients := $values.httpClients | default $clients }}
{{- /* Prometheus usually runs in another namespace. Its operator sets these labels. */}}
{{- if and .Values.monitoring.serviceMonitor (not (or $values.clients $values.httpClients)) }}
  {{- $isPrometheus := dict "key" "app.kubernetes.io/name" "operator" "In" "values" (list "prometheus" "prometheus-agent") }}
  {{- $httpClients = append $httpClients (dict "namespaceSelector" dict "podSelector" (dict "matchExpressions" (list $isPrometheus))) }}
{{- end }}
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
      from: {{ toJson $httpClients }}
    {{- if .Values.external.type }}
    - ports: [{port: 9094}]
      {{- with $values.externalClients }}
      from: {{ toJson . }}
      {{- end }}
    {{- end }}
{{- end }}
