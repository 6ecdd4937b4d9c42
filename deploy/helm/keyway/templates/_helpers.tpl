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

{{/* The DNS name of a metadata pod. Takes (list $ ORDINAL). */}}
{{- define "keyway.metaHost" -}}
{{- $ := index . 0 -}}
{{- printf "%s-meta-%d.%s" (include "keyway.name" $) (index . 1) (include "keyway.host" (list $ "meta")) -}}
{{- end -}}

{{- define "keyway.metaNodes" -}}
{{- range $i := until (int .Values.meta.replicas) -}}
{{- if $i }},{{ end }}{{ include "keyway.metaHost" (list $ $i) }}:7380
{{- end -}}
{{- end -}}

{{/* The names that lead to all Redis nodes. */}}
{{- define "keyway.clusterNodes" -}}
{{- if .Values.shards.enabled -}}
{{- include "keyway.host" (list . "shards") }}:6379
{{- else -}}
{{- join " " .Values.externalCluster.nodes -}}
{{- end -}}
{{- end -}}

{{- define "keyway.secretName" -}}
{{- default (include "keyway.name" .) .Values.auth.existingSecret -}}
{{- end -}}

{{/* Takes (list $ COMPONENT), as do the next three. */}}
{{- define "keyway.selector" -}}
app.kubernetes.io/name: keyway
app.kubernetes.io/instance: {{ (index . 0).Release.Name | quote }}
app.kubernetes.io/component: {{ index . 1 }}
{{- end -}}

{{- define "keyway.labels" -}}
{{- $ := index . 0 -}}
{{ include "keyway.selector" . }}
app.kubernetes.io/version: {{ $.Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ $.Release.Service }}
helm.sh/chart: {{ printf "%s-%s" $.Chart.Name $.Chart.Version | replace "+" "_" }}
{{- end -}}

{{/* The pod fields that all components share. */}}
{{- define "keyway.pod" -}}
{{- $ := index . 0 -}}
{{- $values := index $.Values (index . 1) -}}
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
{{- end -}}

{{/* The container fields that all components share. `env` is last, so the caller can add to it. */}}
{{- define "keyway.container" -}}
{{- $ := index . 0 -}}
{{- $component := index . 1 -}}
{{- $values := index $.Values $component -}}
{{- $image := merge (deepCopy (default dict $values.image)) $.Values.image -}}
{{- $secret := include "keyway.secretName" $ -}}
image: {{ printf "%s:%s" $image.repository (default $.Chart.AppVersion $image.tag | toString) | quote }}
imagePullPolicy: {{ $image.pullPolicy }}
securityContext: {{ toJson $.Values.securityContext }}
resources: {{ toJson $values.resources }}
terminationMessagePolicy: FallbackToLogsOnError
env:
  - name: {{ ternary "KEYWAY_META_SECRET" "KEYWAY_SECRET" (eq $component "proxy") }}
    valueFrom: {secretKeyRef: {name: {{ $secret }}, key: meta-secret}}
  - name: KEYWAY_CLUSTER_PASSWORD
    valueFrom: {secretKeyRef: {name: {{ $secret }}, key: cluster-password, optional: {{ not $.Values.shards.enabled }}}}
  {{- if and $.Values.auth.requireClientPassword (has $component (list "proxy" "meta")) }}
  - name: KEYWAY_REQUIREPASS
    valueFrom: {secretKeyRef: {name: {{ $secret }}, key: client-password}}
  {{- end }}
  {{- range $values.extraEnv }}
  - {{ toJson . }}
  {{- end }}
{{- end -}}

{{/* Spreads the pods with the given labels over hosts and zones. Takes (list COMPONENT_VALUES LABELS). */}}
{{- define "keyway.affinity" -}}
{{- $values := index . 0 -}}
{{- $selector := dict "matchLabels" (fromYaml (index . 1)) -}}
{{- $host := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector -}}
{{- $zone := dict "topologyKey" "topology.kubernetes.io/zone" "labelSelector" $selector -}}
{{- $rules := dict "preferredDuringSchedulingIgnoredDuringExecution" (list (dict "weight" 100 "podAffinityTerm" $host) (dict "weight" 50 "podAffinityTerm" $zone)) -}}
{{- if eq (default "" $values.antiAffinity) "required" -}}
{{- $_ := set $rules "requiredDuringSchedulingIgnoredDuringExecution" (list $host) -}}
{{- end -}}
affinity: {{ merge (deepCopy (default dict $values.affinity)) (dict "podAntiAffinity" $rules) | toJson }}
{{- end -}}

{{/* Takes the `storage` values. */}}
{{- define "keyway.volumeClaim" -}}
volumeClaimTemplates:
  - metadata: {name: data}
    spec:
      accessModes: [ReadWriteOnce]
      resources: {requests: {storage: {{ .size | quote }}}}
      {{- with .className }}
      storageClassName: {{ quote . }}
      {{- end }}
{{- end -}}

{{/* Formats a map as directives. YAML reads "yes" as a Boolean, and Helm would print large numbers with an exponent. */}}
{{- define "keyway.directives" -}}
{{- range $name, $values := . }}
{{- range $value := ternary $values (list $values) (kindIs "slice" $values) }}
{{- if kindIs "bool" $value }}
{{ $name }} {{ ternary "yes" "no" $value }}
{{- else if kindIs "float64" $value }}
{{ $name }} {{ toJson $value }}
{{- else if not (kindIs "invalid" $value) }}
{{ $name }} {{ toString $value | default "\"\"" }}
{{- end }}
{{- end }}
{{- end }}
{{- end -}}
