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
  {{- $optional := ternary "" "metrics-token" (not (empty (include "dohle.scrapesWithToken" .))) -}}
  {{- range without (include "dohle.secretKeys" . | splitList " ") "console-password" $optional -}}
    {{- if and $.Values.existingSecret (not (regexMatch (ternary "." "^\\s*[^,;\\s]+\\s*$" (hasPrefix "ensemble" .)) (get $data . | b64dec))) -}}
      {{- fail (printf "the Secret %s lacks a valid key %s; add it before the upgrade, without commas, semicolons or spaces" $secret .) -}}
    {{- end -}}
  {{- end -}}

  {{- /* Every ready pod counts, because the rollout of the previous step may be unfinished. A key that does not exist yet matches no secret. */ -}}
  {{- $keys := include "dohle.peerSecretKeys" . | splitList " " -}}
  {{- $accepted := list -}}
  {{- range $keys }}{{ $accepted = append $accepted (get $data .) }}{{ end -}}
  {{- $tlsStep := include "dohle.peerTlsStep" (include "dohle.options" .) -}}
  {{- range $podName := ternary list $ready (not (not (.Values.rollout).manual)) -}}
    {{- $pod := get $.pods $podName -}}
    {{- $references := list -}}
    {{- range $pod.spec.containers -}}
      {{- if eq .name "dohle" -}}
        {{- range .env -}}
          {{- if and (regexMatch "^KAFKA_ENSEMBLE_SECRET(_ALTERNATE)?$" .name) (.valueFrom).secretKeyRef -}}
            {{- $references = append $references .valueFrom.secretKeyRef -}}
          {{- end -}}
        {{- end -}}
      {{- end -}}
    {{- end -}}
    {{- $theirs := list -}}
    {{- range $references }}{{ $theirs = append $theirs (dig "data" .key "" (lookup "v1" "Secret" $.Release.Namespace .name)) }}{{ end -}}
    {{- if and (first $theirs) (not (and (has (first $theirs) $accepted) (has (first $accepted) $theirs))) -}}
      {{- $previous := first $references -}}
      {{- if and (ne $previous.name $secret) (eq $previous.key (first $keys)) -}}
        {{- fail (printf "the key %s differs between the Secrets %s and %s, which would split the cluster; copy the key" $previous.key $previous.name $secret) -}}
      {{- end -}}
      {{- fail (printf "%s and the new pods would reject each other's peer secret; first add the new key as peers.alternateSecretKey, then swap it with peers.secretKey, then remove it, and let each rollout finish" $podName) -}}
    {{- end -}}
    {{- /* checks.yaml rejects turning TLS on or off with the values in tls. A single node has no peers. */ -}}
    {{- $options := dig "metadata" "annotations" "dohle/options" "" $pod -}}
    {{- if and (gt (max (int $.Values.brokers) (len $.pods)) 1) (not (include "dohle.tlsSecret" $)) (not (contains `"ssl.truststore.location" = "/etc/dohle-tls/` $options)) -}}
      {{- if not (has (sub $tlsStep (include "dohle.peerTlsStep" $options) | toString) (list "-1" "0" "1")) -}}
        {{- fail (printf "%s and the new pods would disagree about TLS for peer connections; change peers.tlsMode one step at a time, in the order allow, prefer, require or its reverse, and let each rollout finish" $podName) -}}
      {{- end -}}
    {{- end -}}
  {{- end -}}

  {{- $tls := include "dohle.peerTlsSecret" . -}}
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
