{{- /* Rejects what values.schema.json cannot check. scripts/guard.sh has the checks that need the Keyway cluster. */}}
{{- if eq .Values.shards.enabled (not (empty .Values.externalCluster.nodes)) }}
{{- fail "Set either shards.enabled=true, or shards.enabled=false and externalCluster.nodes." }}
{{- end }}
{{- if and .Values.auth.rotation .Values.auth.existingSecret }}
{{- fail "auth.rotation has no effect on auth.existingSecret. Rotate with the -also keys of that Secret instead." }}
{{- end }}
{{- include "keyway.resolvePasswords" . }}

{{- /* The settings of base/config/removed.c. A pod with one would not start. */}}
{{- $removed := dict
  "cross-slot-max-hops" "Scripts no longer have a hop limit. To end an endless one, run `keyway-cli transactions abort`."
  "move-together-for" "Slots no longer move automatically. To keep related keys on one shard, use a hash tag, a key family or a numbered database."
  "mset-atomic" "MSET and MGET are now atomic by default. If it was 'yes', set 'consistency strict' instead while proxies of 0.2 remain, or if the cluster is not attached."
  "secret" "Use auth.metaSecret instead."
  "secret-also" "Use auth.rotation instead." }}
{{- range $component := list "meta" "proxy" }}
{{- $values := get $.Values $component }}
{{- range $name, $advice := $removed }}
{{- range keys (default dict $values.config) }}
{{- if eq (lower .) $name }}
{{- fail (printf "The setting '%s' no longer exists. Remove it from %s.config. %s" $name $component $advice) }}
{{- end }}
{{- end }}
{{- range $values.extraEnv }}
{{- if eq .name (print "KEYWAY_" (upper $name | replace "-" "_")) }}
{{- fail (printf "The setting '%s' no longer exists. Remove %s from %s.extraEnv. %s" $name .name $component $advice) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{- /* A proxy rejects the module of an older release. If the tags do not show the versions, scripts/versions.sh asks the nodes. */}}
{{- $pattern := `^(.*):v?(\d+\.\d+)\.\d+[^:/]*$` }}
{{- $proxyImage := include "keyway.image" (list . "proxy") }}
{{- $shardImage := include "keyway.image" (list . "shards") }}
{{- if and .Values.shards.enabled (regexMatch $pattern $shardImage) (hasPrefix (regexReplaceAll $pattern $shardImage "${1}:") $proxyImage) }}
{{- $proxyRelease := regexReplaceAll $pattern (ternary $proxyImage (print ":" .Chart.AppVersion) (regexMatch $pattern $proxyImage)) "${2}" }}
{{- if semverCompare (print "<" $proxyRelease ".0") (regexReplaceAll $pattern $shardImage "${2}.0") }}
{{- fail (printf "Nothing was changed. shards.image pins the Redis pods to %s, whose module the proxies of %s reject. Remove shards.image.tag from your values, or run the upgrade with --set shards.image.tag=%s. The Redis pods then restart one at a time in each shard." $shardImage $proxyRelease (last (splitList ":" $proxyImage))) }}
{{- end }}
{{- end }}

{{- range $kind := list "StatefulSet" "Deployment" }}
{{- range $workload := (lookup "apps/v1" $kind $.Release.Namespace "").items }}
{{- $labels := default dict $workload.metadata.labels }}
{{- if and (eq (get $labels "app.kubernetes.io/name") "keyway") (eq (get $labels "app.kubernetes.io/instance") $.Release.Name) }}

{{- if and $.Values.auth.continuesRotation (ne (include "keyway.isRolledOut" $workload) "true") }}
{{- fail (printf "The previous step of the password rotation has not reached all pods of %s. Wait for its rollout, and try again." $workload.metadata.name) }}
{{- end }}

{{- $installed := default dict $workload.metadata.annotations }}
{{- with get $installed "keyway/prefix" }}
{{- if ne . (include "keyway.name" $) }}
{{- fail (printf "This upgrade would replace all pods with empty ones under other names. Set fullnameOverride to %s." .) }}
{{- end }}
{{- end }}

{{- with get $installed "keyway/secret" }}
{{- $data := default dict (lookup "v1" "Secret" $.Release.Namespace .).data }}
{{- range $key, $value := ternary dict (pick $data "cluster-password" "meta-secret") (eq . (include "keyway.secretName" $)) }}
{{- if ne (b64dec $value) (get $.Values.auth.resolved $key) }}
{{- fail (printf "The running pods would reject restarted pods, because the new Secret has another %s. Copy it from the Secret %s." $key (get $installed "keyway/secret")) }}
{{- end }}
{{- end }}
{{- end }}

{{- with get $installed "keyway/tls-secret" }}
{{- $before := dig "data" "ca.crt" "" (lookup "v1" "Secret" $.Release.Namespace .) }}
{{- $after := dig "data" "ca.crt" "" (lookup "v1" "Secret" $.Release.Namespace (include "keyway.tlsSecretName" $)) }}
{{- if and $.Values.tls.enabled $before (ne $before $after) }}
{{- fail (printf "The running pods would reject restarted pods, because the new TLS Secret has another ca.crt. First replace the CA in the Secret %s." .) }}
{{- end }}
{{- end }}

{{- $size := get $installed "keyway/storage" }}
{{- $component := get $labels "app.kubernetes.io/component" }}
{{- $wanted := dig $component "storage" "size" "" $.Values.AsMap }}
{{- if and $size (ne $size $wanted) }}
{{- $kubectl := printf "kubectl --namespace %s" $.Release.Namespace }}
{{- $selector := printf "--selector app.kubernetes.io/instance=%s,app.kubernetes.io/component=%s" $.Release.Name $component }}
{{- $patch := dict "spec" (dict "resources" (dict "requests" (dict "storage" $wanted))) | toJson }}
{{- $expand := printf "%s patch $(%s get pvc %s --output name) --patch '%s'" $kubectl $kubectl $selector $patch }}
{{- $release := printf "%s delete statefulset %s --cascade=orphan" $kubectl $selector }}
{{- fail (printf "Kubernetes cannot change the volume size of a StatefulSet. To grow the volumes to %s, run this command, which keeps the pods running. Then repeat the upgrade.\n\n  %s && %s" $wanted $expand $release) }}
{{- end }}

{{- end }}
{{- end }}
{{- end }}
