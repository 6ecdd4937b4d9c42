{{- if .Values.shards.enabled }}
{{- $prefix := include "keyway.name" . }}
{{- $component := list . "shards" }}
{{- $values := .Values.shards }}
{{- $conf := include "keyway.directives" $values.config | trim }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $prefix }}-shards
  namespace: {{ .Release.Namespace }}
  labels: {{- include "keyway.labels" $component | nindent 4 }}
data:
  redis.conf: {{ printf "%s\n" $conf | quote }}
  meta-nodes: {{ include "keyway.metaNodes" . | quote }}
  node.sh: {{ .Files.Get "scripts/node.sh" | quote }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $prefix }}-shards
  namespace: {{ .Release.Namespace }}
  labels: {{- include "keyway.labels" $component | nindent 4 }}
spec:
  clusterIP: None
  # The metadata leader looks here for nodes that have a new address. They are not ready until it has found them.
  publishNotReadyAddresses: true
  selector: {{- include "keyway.selector" $component | nindent 4 }}
  ports:
    - {name: redis, port: 6379, appProtocol: tcp}
    - {name: bus, port: 16379, appProtocol: tcp}
{{- /* One StatefulSet per shard, so that updates and evictions take at most one node of a shard at a time. */}}
{{- range $index := until (int $values.count) }}
{{- $name := printf "%s-shard-%d" $prefix (add1 $index) }}
{{- $selector := printf "%s\nshard: \"%d\"" (include "keyway.selector" $component) (add1 $index) }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace }}
  labels: {{- include "keyway.labels" $component | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- $selector | nindent 6 }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace }}
  labels: {{- include "keyway.labels" $component | nindent 4 }}
spec:
  serviceName: {{ $prefix }}-shards
  replicas: {{ add1 $values.replicas }}
  podManagementPolicy: Parallel
  minReadySeconds: 5
  selector:
    matchLabels: {{- $selector | nindent 6 }}
  template:
    metadata:
      labels: {{ merge (fromYaml $selector) (default dict $values.podLabels) | toJson }}
      annotations: {{ merge (dict "checksum/config" (sha256sum $conf)) (default dict $values.podAnnotations) | toJson }}
    spec:
      {{- include "keyway.pod" $component | nindent 6 }}
      {{- include "keyway.affinity" (list $values $selector) | nindent 6 }}
      terminationGracePeriodSeconds: 90
      containers:
        - name: redis
          args: [redis-node, /etc/keyway/redis.conf, --cluster-announce-ip, "$(POD_IP)"]
          {{- include "keyway.container" $component | nindent 10 }}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - name: REDISCLI_AUTH
              valueFrom: {secretKeyRef: {name: {{ include "keyway.secretName" $ }}, key: cluster-password}}
          ports:
            - {name: redis, containerPort: 6379}
            - {name: bus, containerPort: 16379}
          # There is no liveness probe. A frozen primary is replaced by a failover, and a busy one must not be killed.
          readinessProbe:
            exec: {command: [sh, /etc/keyway/node.sh, ready]}
            periodSeconds: 3
            timeoutSeconds: 3
          lifecycle:
            preStop:
              exec: {command: [sh, /etc/keyway/node.sh, hand-over]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: config, mountPath: /etc/keyway, readOnly: true}
            {{- range $values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - {name: config, configMap: {name: {{ $prefix }}-shards}}
        {{- range $values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
  {{- include "keyway.volumeClaim" $values.storage | nindent 2 }}
{{- end }}
{{- end }}
