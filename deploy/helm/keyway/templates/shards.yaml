{{- define "keyway.redisContainer" -}}
ports:
  - {name: redis, containerPort: 6379}
  - {name: bus, containerPort: 16379}
# There is no liveness probe. A frozen primary is replaced by a failover, and a busy one must not be killed.
readinessProbe: {exec: {command: [sh, /etc/keyway/node.sh, ready]}, periodSeconds: 3, timeoutSeconds: 10, failureThreshold: 2}
lifecycle:
  preStop: {exec: {command: [sh, /etc/keyway/node.sh, hand-over]}}
{{- end }}

{{- if .Values.shards.enabled }}
{{- $selector := include "keyway.selector" (list . "shards") }}
apiVersion: v1
kind: Service
metadata: {{- include "keyway.metadata" (list . "shards" "shards") }}
spec:
  clusterIP: None
  # The metadata leader looks here for nodes that have a new address. They are not ready until it has found them.
  publishNotReadyAddresses: true
  selector: {{- $selector | nindent 4 }}
  ports:
    - {name: redis, port: 6379, appProtocol: tcp}
    - {name: bus, port: 16379, appProtocol: tcp}
{{- /* One StatefulSet per shard, so that updates and evictions take at most one node of a shard at a time. */}}
{{- range $shard := untilStep 1 (int (add1 .Values.shards.count)) 1 }}
---
{{ include "keyway.statefulSet" (dict
  "root" $ "component" "shards" "name" (printf "shard-%d" $shard) "replicas" (add1 $.Values.shards.replicas)
  "selector" (printf "%s\nshard: \"%d\"" $selector $shard)
  "args" (list "sh" "/etc/keyway/node.sh" "run")
  "container" (include "keyway.redisContainer" $)) }}
{{- end }}
{{- end }}
