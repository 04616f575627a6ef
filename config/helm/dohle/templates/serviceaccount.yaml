# Has no permissions in Kubernetes. Its annotations can grant access to an object store.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "dohle.name" . }}
  labels: {{- include "dohle.labels" . | nindent 4 }}
  annotations: {{ toJson .Values.serviceAccountAnnotations }}
automountServiceAccountToken: false
