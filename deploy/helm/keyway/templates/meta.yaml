{{- define "keyway.metaConf" -}}
dir /data/meta
metrics-port 9380
cluster-nodes {{ include "keyway.clusterNodes" . }}
{{- include "keyway.directives" .Values.meta.config }}
{{- end }}

{{- $name := printf "%s-meta" (include "keyway.name" .) }}
{{- $component := list . "meta" }}
{{- $values := .Values.meta }}
{{- $ids := list }}
{{- $peers := list }}
{{- range $ordinal := until (int $values.replicas) }}
{{- $id := int (default (add1 $ordinal) (get $values.joined (toString $ordinal))) }}
{{- if has $id $ids }}{{ fail (printf "Two metadata pods have the ID %d. Correct meta.joined." $id) }}{{ end }}
{{- $ids = append $ids $id }}
{{- $peers = append $peers (printf "%d=%s:7380" $id (include "keyway.metaHost" (list $ $ordinal))) }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "keyway.labels" $component | nindent 4 }}
data:
  meta.conf: | {{- include "keyway.metaConf" . | nindent 4 }}
  {{- range $ordinal, $id := $ids }}
  {{ $name }}-{{ $ordinal }}.conf: |
    include meta.conf
    id {{ $id }}
    announce {{ include "keyway.metaHost" (list $ $ordinal) }}
    {{- if hasKey $values.joined (toString $ordinal) }}
    join yes
    {{- else }}
    peers {{ join " " $peers }}
    {{- end }}
  {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "keyway.labels" $component | nindent 4 }}
spec:
  clusterIP: None
  # A node is ready only once it has found the others.
  publishNotReadyAddresses: true
  selector: {{- include "keyway.selector" $component | nindent 4 }}
  ports:
    - {name: meta, port: 7380, appProtocol: tcp}
    - {name: raft, port: 17380, appProtocol: tcp}
    - {name: metrics, port: 9380}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "keyway.labels" $component | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "keyway.selector" $component | nindent 6 }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "keyway.labels" $component | nindent 4 }}
spec:
  serviceName: {{ $name }}
  replicas: {{ $values.replicas }}
  podManagementPolicy: Parallel
  minReadySeconds: 5
  selector:
    matchLabels: {{- include "keyway.selector" $component | nindent 6 }}
  template:
    metadata:
      labels: {{ merge (fromYaml (include "keyway.selector" $component)) (default dict $values.podLabels) | toJson }}
      annotations: {{ merge (dict "checksum/config" (include "keyway.metaConf" . | sha256sum)) (default dict $values.podAnnotations) | toJson }}
    spec:
      {{- include "keyway.pod" $component | nindent 6 }}
      {{- include "keyway.affinity" (list $values (include "keyway.selector" $component)) | nindent 6 }}
      containers:
        - name: meta
          args: [keyway-meta, "/etc/keyway/$(POD_NAME).conf"]
          {{- include "keyway.container" $component | nindent 10 }}
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
          ports:
            - {name: meta, containerPort: 7380}
            - {name: raft, containerPort: 17380}
            - {name: metrics, containerPort: 9380}
          # Verifying a large data directory takes a while.
          startupProbe:
            httpGet: {path: /healthz, port: metrics}
            periodSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 2
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: config, mountPath: /etc/keyway, readOnly: true}
            {{- range $values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - {name: config, configMap: {name: {{ $name }}}}
        {{- range $values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
  {{- include "keyway.volumeClaim" $values.storage | nindent 2 }}
