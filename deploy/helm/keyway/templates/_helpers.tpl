{{/* The prefix of all names. Its limit leaves room for "-shard-NNN" and the revision hash in a pod's labels. */}}
{{- define "keyway.name" -}}
{{- $derived := ternary .Release.Name (printf "%s-keyway" .Release.Name) (contains "keyway" .Release.Name) -}}
{{- default $derived .Values.fullnameOverride | trunc 40 | trimSuffix "-" -}}
{{- end -}}

{{/* The DNS name of a Service. Takes (list $ SUFFIX). */}}
{{- define "keyway.host" -}}
{{- $ := index . 0 -}}
{{- printf "%s-%s.%s.svc.%s" (include "keyway.name" $) (index . 1) $.Release.Namespace $.Values.clusterDomain -}}
{{- end -}}

{{/* The DNS names of the metadata pods' Services, separated by spaces. */}}
{{- define "keyway.metaHosts" -}}
{{- range $ordinal := until (int .Values.meta.replicas) -}}
{{- if $ordinal }} {{ end }}{{ include "keyway.host" (list $ (printf "meta-%d" $ordinal)) }}
{{- end -}}
{{- end -}}

{{- define "keyway.metaNodes" -}}
{{- include "keyway.metaHosts" . | replace " " ":7380," }}:7380
{{- end -}}

{{/* The DNS names of the Redis pods. Commas separate the pods of a shard, and spaces separate the shards. */}}
{{- define "keyway.shards" -}}
{{- range $index := until (ternary (int .Values.shards.count) 0 .Values.shards.enabled) -}}
{{- if $index }} {{ end -}}
{{- range $ordinal := until (int (add1 $.Values.shards.replicas)) -}}
{{- if $ordinal }},{{ end }}{{ include "keyway.name" $ }}-shard-{{ add1 $index }}-{{ $ordinal }}.{{ include "keyway.host" (list $ "shards") }}
{{- end -}}
{{- end -}}
{{- end -}}

{{- define "keyway.storage" -}}
{{- .Values.meta.storage.size }} {{ .Values.shards.storage.size }} {{ .Values.backup.storage.size -}}
{{- end -}}

{{- define "keyway.secretName" -}}
{{- default (include "keyway.name" .) .Values.auth.existingSecret -}}
{{- end -}}

{{- define "keyway.tlsSecretName" -}}
{{- default (printf "%s-tls" (include "keyway.name" .)) .Values.tls.secretName -}}
{{- end -}}

{{/* The labels that select a component's pods, or all pods if COMPONENT is empty. Takes (list $ COMPONENT). */}}
{{- define "keyway.selector" -}}
app.kubernetes.io/name: keyway
app.kubernetes.io/instance: {{ (index . 0).Release.Name | quote }}
{{- with index . 1 }}
app.kubernetes.io/component: {{ . }}
{{- end }}
{{- end -}}

{{/* The name, namespace and labels of an object, indented to follow `metadata:`. Takes (list $ COMPONENT NAME_SUFFIX). */}}
{{- define "keyway.metadata" }}
{{- $ := index . 0 }}
  name: {{ printf "%s-%s" (include "keyway.name" $) (index . 2) | trimSuffix "-" }}
  namespace: {{ $.Release.Namespace }}
  labels: {{- include "keyway.selector" . | nindent 4 }}
    app.kubernetes.io/version: {{ $.Chart.AppVersion | quote }}
    app.kubernetes.io/managed-by: {{ $.Release.Service }}
    helm.sh/chart: {{ printf "%s-%s" $.Chart.Name $.Chart.Version | replace "+" "_" }}
{{- end -}}

{{/* The name of a component's image. Takes (list $ COMPONENT). */}}
{{- define "keyway.image" -}}
{{- $ := index . 0 -}}
{{- $image := merge (deepCopy (default dict (index $.Values (index . 1)).image)) $.Values.image -}}
{{- printf "%s:%s" $image.repository (default $.Chart.AppVersion $image.tag | toString) -}}
{{- end -}}

{{/* Whether a Deployment or a StatefulSet has finished its rollout, as "true" or "false". Takes the object. */}}
{{- define "keyway.isRolledOut" -}}
{{- and (eq (int .status.observedGeneration) (int .metadata.generation)) (eq (int .status.updatedReplicas) (int .status.replicas)) -}}
{{- end -}}

{{/* Whether the Redis nodes keep the module that they have, as "true" or "false". Those of an external cluster always do. */}}
{{- define "keyway.keepsModules" -}}
{{- $keeps := true -}}
{{- range $index := until (ternary (int .Values.shards.count) 0 .Values.shards.enabled) -}}
{{- with lookup "apps/v1" "StatefulSet" $.Release.Namespace (printf "%s-shard-%d" (include "keyway.name" $) (add1 $index)) -}}
{{- $hasImage := eq (first .spec.template.spec.containers).image (include "keyway.image" (list $ "shards")) -}}
{{- $keeps = and $keeps $hasImage (eq (include "keyway.isRolledOut" .) "true") -}}
{{- else -}}
{{- $keeps = and $keeps (gt $index 0) -}}
{{- end -}}
{{- end -}}
{{- $keeps -}}
{{- end -}}

{{/*
A pod template with one container. Takes a dict:
  root, component   The root context, and the key of the component's values
  args              The command
  selector          For a server, the labels of the pods to spread over hosts and zones, as YAML
  pod, container    More fields, as YAML
  env, volumes      More variables, and more volumes by their mount paths
  optional          True if the ConfigMap and the Secrets may not exist yet
*/}}
{{- define "keyway.podTemplate" -}}
{{- $ := .root -}}
{{- $component := list $ .component -}}
{{- $values := index $.Values .component -}}
{{- $optional := default false .optional -}}
{{- $volumes := dict "/etc/keyway" (dict "name" "config" "configMap" (dict "name" (include "keyway.name" $) "optional" $optional)) -}}
{{- if $.Values.tls.enabled -}}
{{- $_ := set $volumes "/run/keyway-tls/pods" (dict "name" "pod-tls" "secret" (dict "secretName" (include "keyway.tlsSecretName" $) "optional" $optional)) -}}
{{- end -}}
{{- $volumes = merge $volumes (default dict .volumes) -}}
{{- $annotations := dict -}}
{{- if .selector -}}
{{- $annotations = dict "checksum/config" (include (print "keyway.conf." .component) $ | sha256sum) "checksum/passwords" (include "keyway.passwordChecksum" $component) -}}
{{- end -}}
metadata:
  labels: {{ merge (fromYaml (default (include "keyway.selector" $component) .selector)) (default dict $values.podLabels) | toJson }}
  annotations: {{ merge $annotations (default dict $values.podAnnotations) | toJson }}
spec:
  automountServiceAccountToken: false
  # A Service named "keyway-metrics" would otherwise set KEYWAY_METRICS_PORT.
  enableServiceLinks: false
  securityContext: {{ toJson $.Values.podSecurityContext }}
  {{- with $.Values.imagePullSecrets }}
  imagePullSecrets: {{ toJson . }}
  {{- end }}
  {{- range $field, $value := pick $values "nodeSelector" "tolerations" "topologySpreadConstraints" "priorityClassName" }}
  {{ $field }}: {{ toJson $value }}
  {{- end }}
  affinity: {{ include "keyway.affinity" (list $values .selector) }}
  {{- default "" .pod | nindent 2 }}
  containers:
    - name: {{ ternary "redis" .component (eq .component "shards") }}
      image: {{ include "keyway.image" $component | quote }}
      imagePullPolicy: {{ default $.Values.image.pullPolicy ($values.image).pullPolicy }}
      args: {{ toJson .args }}
      securityContext: {{ toJson $.Values.securityContext }}
      resources: {{ toJson $values.resources }}
      terminationMessagePolicy: FallbackToLogsOnError
      env:
        - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
        {{- range $name, $key := fromYaml (include "keyway.passwordVariables" $component) }}
        {{- $mayLack := or $optional (hasSuffix "-also" $key) (eq $key "status-password") (and (eq $key "cluster-password") (not $.Values.shards.enabled)) }}
        - {name: {{ $name }}, valueFrom: {secretKeyRef: {name: {{ include "keyway.secretName" $ }}, key: {{ $key }}, optional: {{ $mayLack }}}}}
        {{- end }}
        {{- if $.Values.shards.enabled }}
        - {name: KEYWAY_CLUSTER_USERNAME, value: keyway}
        {{- end }}
        {{- range $name, $value := .env }}
        - {name: {{ $name }}, value: {{ quote $value }}}
        {{- end }}
        {{- range $values.extraEnv }}
        - {{ toJson . }}
        {{- end }}
      volumeMounts:
        {{- range $path, $volume := $volumes }}
        - {name: {{ $volume.name }}, mountPath: {{ $path }}}
        {{- end }}
        {{- range $values.extraVolumeMounts }}
        - {{ toJson . }}
        {{- end }}
      {{- default "" .container | nindent 6 }}
  volumes:
    {{- /* A volume that has only a name comes from a StatefulSet's claim template. */}}
    {{- range $volume := $volumes }}
    {{- if gt (len $volume) 1 }}
    - {{ toJson $volume }}
    {{- end }}
    {{- end }}
    {{- range $values.extraVolumes }}
    - {{ toJson . }}
    {{- end }}
{{- end -}}

{{/* Spreads the pods with the given labels, if any, over hosts and zones. Takes (list COMPONENT_VALUES LABELS). */}}
{{- define "keyway.affinity" -}}
{{- $values := index . 0 -}}
{{- $affinity := deepCopy (default dict $values.affinity) -}}
{{- with index . 1 -}}
{{- $selector := dict "matchLabels" (fromYaml .) -}}
{{- $host := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector -}}
{{- $zone := dict "topologyKey" "topology.kubernetes.io/zone" "labelSelector" $selector -}}
{{- $rules := dict "preferredDuringSchedulingIgnoredDuringExecution" (list (dict "weight" 100 "podAffinityTerm" $host) (dict "weight" 50 "podAffinityTerm" $zone)) -}}
{{- $affinity = merge $affinity (dict "podAntiAffinity" $rules) -}}
{{- if eq (default "" $values.antiAffinity) "required" -}}
{{- /* The terms in `affinity` add to this one. A merge would let them replace it. */ -}}
{{- $field := "requiredDuringSchedulingIgnoredDuringExecution" -}}
{{- $_ := set $affinity.podAntiAffinity $field (append (default list (get $affinity.podAntiAffinity $field)) $host) -}}
{{- end -}}
{{- end -}}
{{- toJson $affinity -}}
{{- end -}}

{{/* The probes of a proxy or a metadata node. */}}
{{- define "keyway.httpProbes" -}}
livenessProbe: {httpGet: {path: /healthz, port: metrics}, timeoutSeconds: 5, failureThreshold: 6}
readinessProbe: {httpGet: {path: /readyz, port: metrics}, timeoutSeconds: 2, periodSeconds: 2}
{{- end -}}

{{/* The spec of a PersistentVolumeClaim. Takes the `storage` values. */}}
{{- define "keyway.claim" -}}
{{- $spec := dict "accessModes" (list "ReadWriteOnce") "resources" (dict "requests" (dict "storage" .size)) -}}
{{- with .className }}{{ $_ := set $spec "storageClassName" . }}{{ end -}}
{{- toJson $spec -}}
{{- end -}}

{{/* A StatefulSet and its disruption budget. Takes the dict of keyway.podTemplate, with `name` and `replicas`. */}}
{{- define "keyway.statefulSet" -}}
{{- $ := .root -}}
{{- $storage := (index $.Values .component).storage -}}
{{- $_ := set . "volumes" (dict "/data" (dict "name" "data")) -}}
{{- $_ := set . "pod" (printf "terminationGracePeriodSeconds: %d" (add $.Values.handoverSeconds 60)) -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "keyway.metadata" (list $ .component .name) }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- .selector | nindent 6 }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {{- include "keyway.metadata" (list $ .component .name) }}
  annotations:
    keyway/storage: {{ quote $storage.size }}
    keyway/prefix: {{ include "keyway.name" $ | quote }}
    keyway/secret: {{ include "keyway.secretName" $ | quote }}
    keyway/tls-secret: {{ include "keyway.tlsSecretName" $ | quote }}
spec:
  serviceName: {{ include "keyway.name" $ }}-{{ .component }}
  replicas: {{ .replicas }}
  podManagementPolicy: Parallel
  minReadySeconds: 5
  selector:
    matchLabels: {{- .selector | nindent 6 }}
  template: {{- include "keyway.podTemplate" . | nindent 4 }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {{ include "keyway.claim" $storage }}
{{- end -}}

{{/* The volume of the backups, in the form that keyway.podTemplate takes. */}}
{{- define "keyway.backupVolume" -}}
/backups:
  name: backups
  persistentVolumeClaim: {claimName: {{ default (printf "%s-backups" (include "keyway.name" .)) .Values.backup.existingClaim }}}
{{- end -}}

{{/* Formats a map as directives. YAML reads "yes" and "off" as Booleans, and Helm would print large numbers with an exponent. */}}
{{- define "keyway.directives" -}}
{{- range $name, $values := . }}
{{- range $value := ternary $values (list $values) (kindIs "slice" $values) }}
{{- if kindIs "bool" $value }}
{{ $name }} {{ ternary "yes" (ternary "off" "no" (eq $name "durable")) $value }}
{{- else if kindIs "float64" $value }}
{{ $name }} {{ toJson $value }}
{{- else if not (kindIs "invalid" $value) }}
{{ $name }} {{ toString $value | default "\"\"" }}
{{- end }}
{{- end }}
{{- end }}
{{- end -}}
