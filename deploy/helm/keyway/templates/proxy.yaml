{{- define "keyway.proxyContainer" -}}
ports:
  - {name: redis, containerPort: 7379}
  - {name: metrics, containerPort: 9379}
  {{- if .Values.proxy.sentinel.enabled }}
  - {name: sentinel, containerPort: 26379}
  {{- end }}
{{ include "keyway.httpProbes" . }}
{{- end }}

{{- $values := .Values.proxy }}
{{- $selector := include "keyway.selector" (list . "proxy") }}
{{- $volumes := dict }}
{{- with $values.tls.secretName }}
{{- $volumes = dict "/run/keyway-tls/clients" (dict "name" "client-tls" "secret" (dict "secretName" .)) }}
{{- end }}
apiVersion: v1
kind: Service
metadata: {{- include "keyway.metadata" (list . "proxy" "proxy") }}
  annotations: {{ toJson $values.service.annotations }}
spec:
  type: {{ $values.service.type }}
  selector: {{- $selector | nindent 4 }}
  ports:
    - {name: redis, port: {{ $values.service.port }}, targetPort: redis, appProtocol: tcp}
    {{- if $values.sentinel.enabled }}
    - {name: sentinel, port: 26379, targetPort: sentinel, appProtocol: tcp}
    {{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "keyway.metadata" (list . "proxy" "proxy") }}
spec:
  maxUnavailable: 1
  # All proxies are unready while the Redis Cluster is down. That must not block the maintenance of their hosts.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- $selector | nindent 6 }}
---
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "keyway.metadata" (list . "proxy" "proxy") }}
spec:
  {{- if not (kindIs "invalid" $values.replicas) }}
  replicas: {{ $values.replicas }}
  {{- end }}
  # New proxies wait until the other pods are upgraded.
  progressDeadlineSeconds: {{ int .Values.setup.timeoutSeconds }}
  strategy:
    rollingUpdate: {maxUnavailable: 0, maxSurge: 1}
  selector:
    matchLabels: {{- $selector | nindent 6 }}
  {{- $wait := fromYaml (include "keyway.podTemplate" (dict "root" . "component" "proxy" "args" (list "sh" "/etc/keyway/versions.sh" "wait"))) }}
  {{- $wait = set (first $wait.spec.containers) "name" "versions" }}
  # The proxy drains on SIGTERM, so it needs no preStop hook.
  template: {{- include "keyway.podTemplate" (dict
    "root" . "component" "proxy" "selector" $selector "volumes" $volumes
    "args" (list "sh" "/etc/keyway/proxy.sh")
    "env" (ternary dict (dict "KEYWAY_PROTECTED_MODE" "no") .Values.auth.requireClientPassword)
    "pod" (printf "initContainers: [%s]\nterminationGracePeriodSeconds: %d" (toJson $wait) (add $values.drainSeconds (mul 3 $values.shutdownSeconds) 10))
    "container" (include "keyway.proxyContainer" .)) | nindent 4 }}
