{{- define "keyway.metaContainer" -}}
ports:
  - {name: meta, containerPort: 7380}
  - {name: raft, containerPort: 17380}
  - {name: metrics, containerPort: 9380}
# Verifying a large data directory takes a while.
startupProbe: {httpGet: {path: /healthz, port: metrics}, periodSeconds: 2, failureThreshold: 300}
{{ include "keyway.httpProbes" . }}
lifecycle:
  preStop: {exec: {command: [sh, /etc/keyway/meta.sh, hand-over]}}
{{- end }}

{{- $selector := include "keyway.selector" (list . "meta") }}
{{- /* Each pod has a fixed address, because DNS caches would hide a restarted leader from the proxies for 30 seconds. */}}
{{- range $ordinal := until (int .Values.meta.replicas) }}
apiVersion: v1
kind: Service
metadata: {{- include "keyway.metadata" (list $ "meta" (printf "meta-%d" $ordinal)) }}
spec:
  # A node is ready only once it has found the others.
  publishNotReadyAddresses: true
  selector: {{- $selector | nindent 4 }}
    statefulset.kubernetes.io/pod-name: {{ include "keyway.name" $ }}-meta-{{ $ordinal }}
  ports:
    - {name: meta, port: 7380, appProtocol: tcp}
    - {name: raft, port: 17380, appProtocol: tcp}
    - {name: metrics, port: 9380}
---
{{- end }}
{{ include "keyway.statefulSet" (dict
  "root" . "component" "meta" "name" "meta" "selector" $selector "replicas" .Values.meta.replicas
  "args" (list "sh" "/etc/keyway/meta.sh" "run")
  "container" (include "keyway.metaContainer" .)) }}
