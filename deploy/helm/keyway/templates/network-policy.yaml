{{- if .Values.networkPolicy.enabled }}
{{- $values := .Values.networkPolicy }}
{{- $release := fromYaml (include "keyway.selector" (list . "")) }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "keyway.metadata" (list . "" "") }}
spec:
  podSelector: {matchLabels: {{ toJson $release }}}
  policyTypes: [Ingress]
  ingress:
    - from: {{ prepend $values.administrators (dict "podSelector" (dict "matchLabels" $release)) | toJson }}
    - ports: [{port: metrics}]
      {{- with $values.monitors }}
      from: {{ toJson . }}
      {{- end }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "keyway.metadata" (list . "proxy" "proxy") }}
spec:
  podSelector:
    matchLabels: {{- include "keyway.selector" (list . "proxy") | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - port: redis
        - port: sentinel
        {{- range $port := pick .Values.proxy.config "cluster-port" "tls-cluster-port" "tls-sentinel-port" }}
        - port: {{ int $port }}
        {{- end }}
      {{- with $values.clients }}
      from: {{ toJson . }}
      {{- end }}
{{- end }}
