{{- define "keyway.proxyConf" -}}
meta-nodes {{ include "keyway.metaNodes" . }}
metrics-port 9379
drain-delay {{ .Values.proxy.drainSeconds }}
drain-timeout {{ .Values.proxy.shutdownSeconds }}
shutdown-timeout {{ .Values.proxy.shutdownSeconds }}
{{- if .Values.proxy.sentinel.enabled }}
sentinel-port 26379
{{- end }}
{{- if .Values.proxy.tls.secretName }}
port 0
tls-port 7379
tls-cert-file /run/keyway-tls/tls.crt
tls-key-file /run/keyway-tls/tls.key
tls-auth-clients no
{{- end }}
{{- include "keyway.directives" .Values.proxy.config }}
{{- end }}

{{- $name := printf "%s-proxy" (include "keyway.name" .) }}
{{- $component := list . "proxy" }}
{{- $values := .Values.proxy }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "keyway.labels" $component | nindent 4 }}
data:
  proxy.conf: | {{- include "keyway.proxyConf" . | nindent 4 }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "keyway.labels" $component | nindent 4 }}
  annotations: {{ toJson $values.service.annotations }}
spec:
  type: {{ $values.service.type }}
  selector: {{- include "keyway.selector" $component | nindent 4 }}
  ports:
    - {name: redis, port: {{ $values.service.port }}, targetPort: redis, appProtocol: tcp}
    {{- if $values.sentinel.enabled }}
    - {name: sentinel, port: 26379, targetPort: sentinel, appProtocol: tcp}
    {{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "keyway.labels" $component | nindent 4 }}
spec:
  maxUnavailable: 1
  # All proxies are unready while the Redis Cluster is down. That must not block the maintenance of their hosts.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- include "keyway.selector" $component | nindent 6 }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "keyway.labels" $component | nindent 4 }}
spec:
  {{- if not (kindIs "invalid" $values.replicas) }}
  replicas: {{ $values.replicas }}
  {{- end }}
  strategy:
    rollingUpdate: {maxUnavailable: 0, maxSurge: 1}
  selector:
    matchLabels: {{- include "keyway.selector" $component | nindent 6 }}
  template:
    metadata:
      labels: {{ merge (fromYaml (include "keyway.selector" $component)) (default dict $values.podLabels) | toJson }}
      annotations: {{ merge (dict "checksum/config" (include "keyway.proxyConf" . | sha256sum)) (default dict $values.podAnnotations) | toJson }}
    spec:
      {{- include "keyway.pod" $component | nindent 6 }}
      {{- include "keyway.affinity" (list $values (include "keyway.selector" $component)) | nindent 6 }}
      # The proxy drains on SIGTERM, so it needs no preStop hook.
      terminationGracePeriodSeconds: {{ add $values.drainSeconds (mul 2 $values.shutdownSeconds) 10 }}
      containers:
        - name: proxy
          args: [keyway-proxy, /etc/keyway/proxy.conf]
          {{- include "keyway.container" $component | nindent 10 }}
          ports:
            - {name: redis, containerPort: 7379}
            - {name: metrics, containerPort: 9379}
            {{- if $values.sentinel.enabled }}
            - {name: sentinel, containerPort: 26379}
            {{- end }}
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 2
          volumeMounts:
            - {name: config, mountPath: /etc/keyway, readOnly: true}
            {{- if $values.tls.secretName }}
            - {name: tls, mountPath: /run/keyway-tls, readOnly: true}
            {{- end }}
            {{- range $values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - {name: config, configMap: {name: {{ $name }}}}
        {{- with $values.tls.secretName }}
        - {name: tls, secret: {secretName: {{ quote . }}}}
        {{- end }}
        {{- range $values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
