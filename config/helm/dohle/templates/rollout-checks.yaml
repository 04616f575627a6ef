{{/* Rejects an upgrade whose rollout would stop a second broker, or whose pods could not start or join the others. */}}
{{- include "dohle.inspect" . -}}
{{- $name := include "dohle.name" . -}}
{{- $first := include "dohle.firstRestart" . -}}
{{- $ready := list -}}
{{- range $pod := .pods -}}
  {{- range $pod.status.conditions -}}
    {{- if and (eq .type "Ready") (eq .status "True") (not $pod.metadata.deletionTimestamp) }}{{ $ready = append $ready $pod.metadata.name }}{{ end -}}
  {{- end -}}
{{- end -}}

{{- /* Without a ready broker there is nothing to protect, and the upgrade may be the repair. */ -}}
{{- if and $first $ready (not (.Values.rollout).manual) -}}
  {{- range until (int $first) -}}
    {{- if not (has (printf "%s-%d" $name .) $ready) -}}
      {{- fail (printf "%s-%d is not ready, and this upgrade would also stop %s-%s; wait for the pod, or set rollout.manual=true if it needs the new values" $name . $name $first) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}

{{- if and $first $ready -}}
  {{- $running := (get .pods (first $ready)).spec -}}
  {{- $env := dict -}}
  {{- range $running.containers }}{{ if eq .name "dohle" }}{{ range .env }}{{ $_ := set $env .name . }}{{ end }}{{ end }}{{ end -}}

  {{- $secret := .Values.existingSecret | default $name -}}
  {{- $data := (lookup "v1" "Secret" .Release.Namespace $secret).data | default dict -}}
  {{- range without (include "dohle.secretKeys" . | splitList " ") "console-password" -}}
    {{- if and $.Values.existingSecret (not (regexMatch (ternary "." "^\\s*[^,;\\s]+\\s*$" (eq . "ensemble")) (get $data . | b64dec))) -}}
      {{- fail (printf "the Secret %s lacks a valid key %s; add it before the upgrade, without commas, semicolons or spaces" $secret .) -}}
    {{- end -}}
  {{- end -}}
  {{- $previous := dig "KAFKA_ENSEMBLE_SECRET" "valueFrom" "secretKeyRef" "name" $secret $env -}}
  {{- with dig "data" "ensemble" "" (lookup "v1" "Secret" .Release.Namespace $previous) -}}
    {{- if and (ne . (get $data "ensemble")) (not ($.Values.rollout).manual) -}}
      {{- fail (printf "the key ensemble differs between the Secrets %s and %s, which would split the cluster; copy the key" $previous $secret) -}}
    {{- end -}}
  {{- end -}}

  {{- $tls := include "dohle.tlsSecret" . -}}
  {{- if or .Values.tls.generate .Values.tls.issuerRef -}}
    {{- range $running.volumes -}}
      {{- if and (eq .name "tls") (ne .secret.secretName $tls) -}}
        {{- fail "a rolling update cannot change the brokers' CA; uninstall and reinstall the release, which keeps the data" -}}
      {{- end -}}
    {{- end -}}
  {{- else if $tls -}}
    {{- $data := (lookup "v1" "Secret" .Release.Namespace $tls).data | default dict -}}
    {{- range list "tls.crt" "tls.key" "ca.crt" .Values.tls.combinedKey | compact -}}
      {{- if not (get $data .) }}{{ fail (printf "the Secret %s lacks the key %s; add it before the upgrade" $tls .) }}{{ end -}}
    {{- end -}}
  {{- end -}}

  {{- /* Brokers delete only the SCRAM users that they have seen declared. */ -}}
  {{- if and (include "dohle.hasScram" .) (not $env.KAFKA_DECLARED_USERS) (ne (toString .Values.auth.manageUsers) "false") -}}
    {{- range dig "KAFKA_CLIENT_USERS" "value" "" $env | splitList "," | compact -}}
      {{- if not (has . $.Values.auth.users) -}}
        {{- fail (printf "the removed user %s could still log in with SCRAM; first upgrade with auth.manageUsers=true, or set it to false and delete the user with `dohle users`" .) -}}
      {{- end -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
