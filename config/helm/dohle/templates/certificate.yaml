{{- include "dohle.inspect" . }}
{{- $name := include "dohle.name" . }}
{{- $secret := include "dohle.tlsSecret" . }}
{{- $service := printf "%s.%s" $name .Release.Namespace }}
{{- $hosts := list $name $service (printf "%s.svc" $service) (printf "%s.svc.cluster.local" $service) (printf "*.%s" (include "dohle.domain" .)) "localhost" }}
{{- if .Values.external.type }}
  {{- range until (int .Values.brokers) }}{{ $hosts = append $hosts (replace "{id}" (toString .) $.Values.external.host) }}{{ end }}
{{- end }}
{{- if (.Values.external.bootstrap).enabled }}{{ $hosts = append $hosts (replace "{id}" "bootstrap" .Values.external.host) }}{{ end }}
{{- $hosts = concat $hosts (.Values.tls.extraHosts | default list) | compact | uniq }}
{{- $names := list }}
{{- $addresses := list }}
{{- range $hosts }}
  {{- if regexMatch "^[0-9.]+$|:" . }}{{ $addresses = append $addresses . }}{{ else }}{{ $names = append $names . }}{{ end }}
{{- end }}

{{- if .Values.tls.issuerRef }}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}
  labels: {{- include "dohle.labels" . | nindent 4 }}
spec:
  secretName: {{ quote $secret }}
  issuerRef: {{ toJson .Values.tls.issuerRef }}
  commonName: {{ $name }}
  dnsNames: {{ toJson $names }}
  {{- with $addresses }}
  ipAddresses: {{ toJson . }}
  {{- end }}
  usages: [digital signature, key encipherment, server auth, client auth]
  privateKey: {encoding: PKCS8}
  additionalOutputFormats: [{type: CombinedPEM}]

{{- else if .Values.tls.generate }}
{{- if not .online }}
  {{- fail "tls.generate would create a new CA at every rendering without access to Kubernetes; set tls.issuerRef or tls.secretName instead" }}
{{- end }}
{{- $installed := lookup "v1" "Secret" .Release.Namespace $secret }}
{{- $ca := dict }}
{{- with (lookup "v1" "Secret" .Release.Namespace (printf "%s-ca" $name)).data }}
  {{- $ca = buildCustomCert (get . "tls.crt") (get . "tls.key") }}
{{- else }}
  {{- if or $installed (and .pods .Release.IsUpgrade) }}
    {{- fail (printf "a new CA would split the cluster; restore the Secret %s-ca, or uninstall the release, delete the Secret %s and reinstall" $name $secret) }}
  {{- end }}
  {{- $ca = genCA (printf "%s-ca" $name) 3650 }}
{{- end }}
{{- $data := $installed.data }}
{{- if ne (dig "metadata" "annotations" "dohle/hosts" "" $installed) (join "," $hosts) }}
  {{- $new := genSignedCert $name $addresses $names 3650 $ca }}
  {{- $data = dict "ca.crt" (b64enc $ca.Cert) "tls.crt" (b64enc $new.Cert) "tls.key" (b64enc $new.Key) "tls-combined.pem" (print $new.Key $new.Cert | b64enc) }}
{{- end }}
# No pod mounts the CA's key. It signs a new certificate when the hosts change.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-ca
  labels: {{- include "dohle.labels" . | nindent 4 }}
  annotations: {helm.sh/resource-policy: keep}
type: kubernetes.io/tls
data: {tls.crt: {{ b64enc $ca.Cert }}, tls.key: {{ b64enc $ca.Key }}}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $secret }}
  labels: {{- include "dohle.labels" . | nindent 4 }}
  annotations: {helm.sh/resource-policy: keep, dohle/hosts: {{ join "," $hosts | quote }}}
type: kubernetes.io/tls
data: {{ toJson $data }}
{{- end }}
