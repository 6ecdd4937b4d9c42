{{- if not .Values.auth.existingSecret }}
{{- include "keyway.resolvePasswords" . }}
apiVersion: v1
kind: Secret
metadata: {{- include "keyway.metadata" (list . "auth" "") }}
  annotations:
    # The volumes outlive the release, and so do the users that are stored on them.
    helm.sh/resource-policy: keep
data:
  {{- range $key, $password := .Values.auth.resolved }}
  {{ $key }}: {{ b64enc $password | quote }}
  {{- end }}
{{- end }}

{{- if and .Values.tls.enabled (not .Values.tls.secretName) }}
{{- $data := (lookup "v1" "Secret" .Release.Namespace (include "keyway.tlsSecretName" .)).data }}
{{- if not $data }}
{{- $ca := genCAWithKey (printf "%s-ca" (include "keyway.name" .)) 3650 (genPrivateKey "ecdsa") }}
{{- $certificate := genSignedCertWithKey (include "keyway.name" .) nil nil 3650 $ca (genPrivateKey "ecdsa") }}
{{- $data = dict "ca.crt" (b64enc $ca.Cert) "tls.crt" (b64enc $certificate.Cert) "tls.key" (b64enc $certificate.Key) }}
{{- end }}
---
apiVersion: v1
kind: Secret
metadata: {{- include "keyway.metadata" (list . "auth" "tls") }}
type: kubernetes.io/tls
data: {{ toJson $data }}
{{- end }}
