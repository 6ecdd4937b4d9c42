{{- if .Values.podMonitor.enabled }}
{{- $values := .Values.podMonitor }}
# A PodMonitor takes even the username from a Secret.
apiVersion: v1
kind: Secret
metadata: {{- include "keyway.metadata" (list . "auth" "metrics") }}
stringData: {username: prometheus}
{{- /* The alert rules need separate jobs, and each PodMonitor is one. */}}
{{- range $component := list "proxy" "meta" }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata: {{- include "keyway.metadata" (list $ $component $component) }}
    {{- range $name, $value := $values.labels }}
    {{ $name }}: {{ quote $value }}
    {{- end }}
spec:
  selector:
    matchLabels: {{- include "keyway.selector" (list $ $component) | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
      interval: {{ $values.interval }}
      basicAuth:
        username: {name: {{ include "keyway.name" $ }}-metrics, key: username}
        password: {name: {{ include "keyway.secretName" $ }}, key: metrics-password}
{{- end }}
{{- end }}
