{{- include "dohle.inspect" . }}
{{- $name := include "dohle.name" . }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "dohle.labels" . | nindent 4 }}
  # checks.yaml compares these with the values of an upgrade.
  annotations:
    dohle/voters: {{ .Values.voters | quote }}
    dohle/storage-size: {{ .Values.storage.size }}
    {{- with (.Values.storage.journal).size }}
    dohle/journal-size: {{ . }}
    {{- end }}
    dohle/protocol: {{ include "dohle.protocol" . }}
    # A guard that is applied separately comes from `helm template`, whose revision is always 1.
    dohle/guard-revision: {{ ternary (include "dohle.guardRevision" .) "1" .features.guard | quote }}
spec:
  replicas: {{ int .Values.brokers }}
  serviceName: {{ $name }}-brokers
  # A new cluster forms only when all voters are running. pre-stop.sh, rollout-checks.yaml and rollout-guard.yaml keep updates safe under this policy.
  podManagementPolicy: Parallel
  updateStrategy: {type: {{ if (.Values.rollout).manual }}OnDelete{{ else }}RollingUpdate{{ end }}}
  minReadySeconds: 5
  selector:
    matchLabels: {{- include "dohle.selector" . | nindent 6 }}
  {{- $pod := include "dohle.pod" . | fromYaml }}
  {{- with $pod.Error }}{{ fail . }}{{ end }}
  {{- $_ := set $pod.metadata.annotations "dohle/config-checksum" (include "dohle.pod" . | sha256sum) }}
  template: {{- toYaml $pod | nindent 4 }}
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
    {{- if (.Values.storage.journal).size }}
    - metadata:
        name: journal
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.journal.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.journal.size }}}
    {{- end }}
