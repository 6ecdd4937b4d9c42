{{- /* Rejects values that values.schema.json cannot check, and upgrades that would delete members of the cluster. */}}
{{- if eq .Values.shards.enabled (not (empty .Values.externalCluster.nodes)) }}
{{- fail "Set either shards.enabled=true, or shards.enabled=false and externalCluster.nodes." }}
{{- end }}

{{- $name := include "keyway.name" . }}
{{- $wanted := dict (printf "%s-meta" $name) (int .Values.meta.replicas) }}
{{- range $shard := until (ternary (int .Values.shards.count) 0 .Values.shards.enabled) }}
{{- $_ := set $wanted (printf "%s-shard-%d" $name (add1 $shard)) (int (add1 $.Values.shards.replicas)) }}
{{- end }}

{{- range $set := (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
{{- $labels := default dict $set.metadata.labels }}
{{- if and (eq (get $labels "app.kubernetes.io/name") "keyway") (eq (get $labels "app.kubernetes.io/instance") $.Release.Name) }}
{{- $before := int $set.spec.replicas }}
{{- $after := int (default 0 (get $wanted $set.metadata.name)) }}
{{- if and (lt $after $before) (not $.Values.allowScaleDown) }}
{{- fail (printf "This upgrade would delete pods of %s, which can make data unavailable. Remove their nodes with keyway-cli first, then set allowScaleDown=true." $set.metadata.name) }}
{{- end }}
{{- if and $before (eq (get $labels "app.kubernetes.io/component") "meta") }}
{{- range $ordinal := untilStep $before $after 1 }}
{{- if not (hasKey $.Values.meta.joined (toString $ordinal)) }}
{{- fail (printf "The new metadata pod %d must join the existing service. Give it an unused ID in meta.joined." $ordinal) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
