{{/* Rejects values that contradict each other, and upgrades that would lose data or split the cluster. */}}
{{- $name := include "dohle.name" . -}}
{{- $brokers := int .Values.brokers -}}
{{- if lt $brokers (int .Values.voters) -}}
  {{- fail "brokers must be at least voters; for a single broker, also set voters=1" -}}
{{- end -}}
{{- if and .Values.auth.superUsers (not .Values.auth.users) -}}
  {{- fail "auth.superUsers has no effect without auth.users; list the users there too" -}}
{{- end -}}
{{- if and .Values.auth.users (has "PLAIN" .Values.auth.mechanisms) (not .Values.tls.secretName) -}}
  {{- fail "PLAIN would send passwords unencrypted; set tls.secretName, or choose SCRAM in auth.mechanisms" -}}
{{- end -}}
{{- if and .Values.external.type (not .Values.auth.users) (not .Values.external.allowAnonymous) -}}
  {{- fail "external access without users gives everyone full access; set auth.users or external.allowAnonymous" -}}
{{- end -}}
{{- if and (eq .Values.external.type "LoadBalancer") (not (contains "{id}" .Values.external.host)) -}}
  {{- fail "each load balancer needs its own name; set external.host to a pattern such as kafka-{id}.example.com" -}}
{{- end -}}
{{- if and .Values.monitoring.alerts (not .Values.monitoring.serviceMonitor) -}}
  {{- fail "the alerts select the labels of the ServiceMonitor; also set monitoring.serviceMonitor" -}}
{{- end -}}

{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
  {{- $installed := .metadata.annotations | default dict -}}
  {{- if ne (get $installed "dohle/voters") (toString $.Values.voters) -}}
    {{- fail (printf "voters is fixed at installation; set it to %s" (get $installed "dohle/voters")) -}}
  {{- end -}}
  {{- if ne (get $installed "dohle/protocol") (include "dohle.protocol" $) -}}
    {{- fail "a rolling update cannot turn TLS or authentication on or off; uninstall and reinstall the release, which keeps the data" -}}
  {{- end -}}
  {{- range untilStep $brokers (int .spec.replicas) 1 -}}
    {{- if not (has (toString .) (toStrings $.Values.drained)) -}}
      {{- fail (printf "broker %d may still have replicas; run `dohle drain %d`, then add its id to drained" . .) -}}
    {{- end -}}
  {{- end -}}
  {{- if not (or $.Values.existingSecret (lookup "v1" "Secret" $.Release.Namespace $name)) -}}
    {{- fail (printf "the Secret %s is missing, and a new one would split the cluster; restore it, or set existingSecret" $name) -}}
  {{- end -}}
{{- end -}}
