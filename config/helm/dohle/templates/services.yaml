{{- include "dohle.inspect" . }}
{{- $name := include "dohle.name" . }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "dohle.labels" . | nindent 4 }}
spec:
  # Clients can still read when the brokers have lost their quorum.
  publishNotReadyAddresses: true
  selector: {{- include "dohle.selector" . | nindent 4 }}
  ports:
    - {name: kafka, port: 9092}
    # The schema registry and the console.
    - {name: http, port: 9404}
---
# Gives each broker a DNS name. The brokers need these names to find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-brokers
  labels: {{- include "dohle.labels" . | nindent 4 }}
    app.kubernetes.io/component: brokers
  # _installed.tpl reads these during an upgrade.
  annotations:
    {{- range $feature, $isOn := .features }}
    dohle/{{ $feature }}: {{ quote $isOn }}
    {{- end }}
    {{- if .features.guard }}
    dohle/guard-revision: {{ include "dohle.guardRevision" . | quote }}
    {{- end }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "dohle.selector" . | nindent 4 }}
  ports:
    - {name: kafka, port: 9092}
    - {name: ensemble, port: 9192}
    - {name: http, port: 9404}
{{- if (.Values.external.bootstrap).enabled }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-external
  labels: {{- include "dohle.labels" . | nindent 4 }}
  annotations: {{ .Values.external.bootstrap.annotations | default .Values.external.annotations | toJson | replace "{id}" "bootstrap" }}
spec:
  type: {{ .Values.external.type }}
  externalTrafficPolicy: {{ if eq .Values.external.type "NodePort" }}Cluster{{ else }}Local{{ end }}
  publishNotReadyAddresses: true
  selector: {{- include "dohle.selector" . | nindent 4 }}
  ports:
    - name: external
      port: 9094
      {{- if eq .Values.external.type "NodePort" }}
      nodePort: {{ .Values.external.bootstrap.nodePort | default (sub .Values.external.firstNodePort 1) }}
      {{- end }}
{{- end }}
{{- if .Values.external.type }}
{{- range $id := until (int .Values.brokers) }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-external-{{ $id }}
  labels: {{- include "dohle.labels" $ | nindent 4 }}
  annotations: {{ toJson $.Values.external.annotations | replace "{id}" (toString $id) }}
spec:
  type: {{ $.Values.external.type }}
  # Local preserves the client's address, but works only on the broker's own Kubernetes node. A fixed host may be any node.
  externalTrafficPolicy: {{ if and (eq $.Values.external.type "NodePort") $.Values.external.host }}Cluster{{ else }}Local{{ end }}
  publishNotReadyAddresses: true
  selector: {{- include "dohle.selector" $ | nindent 4 }}
    statefulset.kubernetes.io/pod-name: {{ $name }}-{{ $id }}
  ports:
    - name: external
      port: 9094
      {{- if eq $.Values.external.type "NodePort" }}
      nodePort: {{ add $.Values.external.firstNodePort $id }}
      {{- end }}
{{- end }}
{{- end }}
