{{- include "dohle.inspect" . }}
{{- /*
With podManagementPolicy: Parallel, the StatefulSet controller waits only for the pods that it has already updated, and it ignores disruption budgets.
These policies deny its request to delete a running broker while another broker is not ready. The controller retries. Other clients are not affected.

One policy reads the pods, whose state is the most recent. The other reads the StatefulSet's status, which also reveals a missing pod. That status may
still count the target as ready, so a target that is running but not ready has to wait too, unless no broker is ready or the target is being scaled away.
*/}}
{{- if .features.guard }}
{{- range $kind, $apiVersion := dict "Pod" "v1" "StatefulSet" "apps/v1" }}
{{- $policy := printf "%s.%s.%s.rollout-guard" (include "dohle.name" $) $.Release.Namespace (lower $kind) }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $policy }}
  labels: {{- include "dohle.labels" $ | nindent 4 }}
spec:
  failurePolicy: Fail
  paramKind: {apiVersion: {{ $apiVersion }}, kind: {{ $kind }}}
  matchConstraints:
    namespaceSelector:
      matchLabels: {kubernetes.io/metadata.name: {{ quote $.Release.Namespace }}}
    objectSelector:
      matchLabels: {{- include "dohle.selector" $ | nindent 8 }}
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], operations: [DELETE], resources: [pods]}
  matchConditions:
    - name: statefulset-controller
      expression: request.userInfo.username in ['system:serviceaccount:kube-system:statefulset-controller', 'system:kube-controller-manager']
    - name: running
      expression: >-
        oldObject.status.?phase.orValue('') == 'Running' && !has(oldObject.metadata.deletionTimestamp)
        && !oldObject.status.?containerStatuses.orValue([]).exists(c, c.name == 'dohle' && !has(c.state.running))
  variables:
    - name: isReady
      expression: oldObject.status.?conditions.orValue([]).exists(c, c.type == 'Ready' && c.status == 'True')
  validations:
    {{- if eq $kind "Pod" }}
    - expression: >-
        !variables.isReady || params.metadata.name == oldObject.metadata.name
        || !('apps.kubernetes.io/pod-index' in params.metadata.labels)
        || (!has(params.metadata.deletionTimestamp) && params.status.?conditions.orValue([]).exists(c, c.type == 'Ready' && c.status == 'True'))
      messageExpression: "'the rollout is waiting for ' + string(params.metadata.name) + ' to become ready'"
    {{- else }}
    {{- /* An API server can keep a stale copy of the StatefulSet after a policy is deleted and recreated. The first two lines ignore such a copy. */}}
    - expression: >-
        !oldObject.metadata.ownerReferences.exists(owner, dyn(owner).uid == dyn(params.metadata).uid)
        || params.metadata.annotations[?'dohle/guard-revision'].orValue('') != '{{ include "dohle.guardRevision" $ }}'
        || int(oldObject.metadata.labels['apps.kubernetes.io/pod-index']) >= params.spec.replicas
        || (!variables.isReady && params.status.?readyReplicas.orValue(0) == 0)
        || params.status.?readyReplicas.orValue(0) >= params.spec.replicas
      message: the rollout is waiting for all brokers to become ready
    {{- end }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $policy }}
  labels: {{- include "dohle.labels" $ | nindent 4 }}
spec:
  policyName: {{ $policy }}
  validationActions: [Deny]
  paramRef:
    namespace: {{ quote $.Release.Namespace }}
    parameterNotFoundAction: Allow
    selector:
      matchLabels: {{- include "dohle.selector" $ | nindent 8 }}
{{- end }}
{{- end }}
