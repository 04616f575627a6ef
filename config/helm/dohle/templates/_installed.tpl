{{/*
Reads the installed release once, and adds the results to the context. Every template that uses them includes this one first.

  .online    false under `helm template` and Argo CD, where every lookup is empty
  .pods      the brokers' pods, by name
  .features  the values whose default depends on the installation

`helm upgrade --reuse-values` ignores the defaults in values.yaml, so templates must accept that a value is missing: (.Values.a).b
*/}}
{{- define "dohle.inspect" -}}
{{- if not (hasKey . "features") -}}
  {{- $name := include "dohle.name" . -}}
  {{- $list := lookup "v1" "Pod" .Release.Namespace "" -}}
  {{- $pods := dict -}}
  {{- range $list.items -}}
    {{- if eq (.spec.subdomain | default "") (printf "%s-brokers" $name) }}{{ $_ := set $pods .metadata.name . }}{{ end -}}
  {{- end -}}
  {{- /* The Service records the choices, because the StatefulSet is deleted to grow the volumes. */ -}}
  {{- $service := lookup "v1" "Service" .Release.Namespace (printf "%s-brokers" $name) -}}
  {{- $recorded := dig "metadata" "annotations" dict $service -}}
  {{- /* Offline, values that set existingSecret count as an existing installation. */ -}}
  {{- $isNew := empty (ternary .Values.existingSecret $service (empty $list)) -}}
  {{- /* The guard needs cluster-wide permissions, which a template cannot test for. It is the default only where rollout-checks.yaml cannot run. */ -}}
  {{- $defaults := dict "login" $isNew "manageUsers" $isNew "networkPolicy" $isNew "guard" (and $isNew (empty $list) (semverCompare ">=1.30.0-0" .Capabilities.KubeVersion.Version)) -}}
  {{- $features := dict -}}
  {{- range $feature, $value := dict "guard" (.Values.rollout).guard "login" (.Values.console).login "manageUsers" .Values.auth.manageUsers "networkPolicy" (.Values.networkPolicy).enabled -}}
    {{- $default := or (get $defaults $feature) (eq (get $recorded (printf "dohle/%s" $feature)) "true") -}}
    {{- $_ := set $features $feature (ternary $value $default (kindIs "bool" $value)) -}}
  {{- end -}}
  {{- $_ := set . "online" (not (empty $list)) -}}
  {{- $_ := set . "pods" $pods -}}
  {{- $_ := set . "recorded" $recorded -}}
  {{- $_ := set . "features" $features -}}
{{- end -}}
{{- end -}}

{{/* The highest id of a remaining broker that this upgrade restarts, or nothing. Kubernetes restarts that broker first. */}}
{{- define "dohle.firstRestart" -}}
{{- $checksum := include "dohle.pod" . | sha256sum -}}
{{- $first := "" -}}
{{- range $id := until (int .Values.brokers) -}}
  {{- with get $.pods (printf "%s-%d" (include "dohle.name" $) $id) -}}
    {{- if ne (dig "metadata" "annotations" "dohle/config-checksum" "" .) $checksum }}{{ $first = $id }}{{ end -}}
  {{- end -}}
{{- end -}}
{{- $first -}}
{{- end -}}

{{/* The revision that enabled the rollout guard. */}}
{{- define "dohle.guardRevision" -}}
{{ get .recorded "dohle/guard-revision" | default .Release.Revision }}
{{- end -}}
