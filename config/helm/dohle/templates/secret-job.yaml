{{- include "dohle.inspect" . }}
{{- /* Offline, each rendering would generate different passwords, so a Job generates the missing ones inside Kubernetes. */}}
{{- if not (or .online .Values.existingSecret) }}
{{- $name := include "dohle.name" . }}
{{- $metadata := dict
  "name" (printf "%s-secret" $name)
  "labels" (include "dohle.labels" . | fromYaml)
  "annotations" (dict "argocd.argoproj.io/hook" "PreSync" "argocd.argoproj.io/sync-wave" "-1") }}
apiVersion: v1
kind: ServiceAccount
metadata: {{ toJson $metadata }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{ toJson $metadata }}
rules:
  - {apiGroups: [""], resources: [secrets], verbs: [create]}
  - {apiGroups: [""], resources: [secrets], verbs: [get, update], resourceNames: [{{ $name }}]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{ toJson $metadata }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $metadata.name }}}
subjects: [{kind: ServiceAccount, name: {{ $metadata.name }}}]
---
apiVersion: batch/v1
kind: Job
metadata:
  # A Job cannot be changed, so different values need a different name.
  name: {{ $metadata.name }}-{{ print (toJson .Values) .Chart.Version | sha256sum | trunc 7 }}
  labels: {{- include "dohle.labels" . | nindent 4 }}
  annotations: {argocd.argoproj.io/hook: PreSync}
spec:
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      labels: {{ include "dohle.jobLabels" . }}
      annotations: {linkerd.io/inject: disabled}
    spec:
      restartPolicy: Never
      serviceAccountName: {{ $metadata.name }}
      {{- include "dohle.podSettings" . | nindent 6 }}
      containers:
        - name: secret
          {{- include "dohle.containerSettings" . | nindent 10 }}
          resources: {{ include "dohle.jobResources" . }}
          command: [dohle, kubernetes-secret, "--server=https://kubernetes.default.svc", --account=/var/run/secrets/kubernetes.io/serviceaccount]
          args: {{ prepend (include "dohle.secretKeys" . | splitList " ") $name | toJson }}
{{- end }}
