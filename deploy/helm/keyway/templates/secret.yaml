{{- if not .Values.auth.existingSecret }}
{{- $stored := default dict (lookup "v1" "Secret" .Release.Namespace (include "keyway.name" .)).data }}
{{- $given := dict "client-password" .Values.auth.clientPassword "cluster-password" .Values.auth.clusterPassword "meta-secret" .Values.auth.metaSecret }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "keyway.name" . }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "keyway.labels" (list . "auth") | nindent 4 }}
  annotations:
    # The volumes outlive the release, and so do the users that are stored on them.
    helm.sh/resource-policy: keep
data:
  {{- range $key, $value := $given }}
  {{- $generated := ternary (randAlphaNum 32) "" (or $.Values.shards.enabled (ne $key "cluster-password")) }}
  {{ $key }}: {{ coalesce (b64enc $value) (get $stored $key) (b64enc $generated) | default "" | quote }}
  {{- end }}
{{- end }}
