{{/*
Decides the contents of the Secret once per run, and stores them in .Values.auth.resolved. A password's key holds the one
that the pods use, and KEY-also holds another one that they accept.
*/}}
{{- define "keyway.resolvePasswords" -}}
{{- $auth := .Values.auth -}}
{{- if not (hasKey $auth "resolved") -}}
{{- $stored := dict -}}
{{- range $key, $value := (lookup "v1" "Secret" .Release.Namespace (include "keyway.secretName" .)).data -}}
{{- $_ := set $stored $key (b64dec $value) -}}
{{- end -}}
{{- $resolved := ternary dict $stored (empty $auth.existingSecret) -}}

{{- $given := dict "requirepass" $auth.requirepass "cluster-password" $auth.clusterPassword "meta-secret" $auth.metaSecret "metrics-password" $auth.metricsPassword "status-password" $auth.statusPassword "checksum-salt" "" -}}
{{- range $key, $new := ternary $given dict (empty $auth.existingSecret) -}}
{{- $used := get $stored $key -}}
{{- $also := get $stored (print $key "-also") -}}
{{- $external := and (eq $key "cluster-password") (not $.Values.shards.enabled) -}}
{{- $betweenPods := and (has $key (list "cluster-password" "meta-secret")) (not $external) -}}
{{- if not $used -}}
{{- $used = default (ternary "" (randAlphaNum 32) $external) $new -}}
{{- else if or (not $new) (eq $new $used) -}}
{{- $also = ternary "" $also (empty $auth.rotation) -}}
{{- else if eq $auth.rotation "accept" -}}
{{- $also = $new -}}
{{- else if and (eq $auth.rotation "switch") (eq $new $also) -}}
{{- $also = $used -}}
{{- $used = $new -}}
{{- else if or $auth.rotation $betweenPods -}}
{{- fail (printf "The running pods do not use the new %s, and could reject restarted pods. Rotate it with three upgrades, and wait for each: with auth.rotation=accept, with auth.rotation=switch, and with auth.rotation=\"\"." $key) -}}
{{- else -}}
{{- $used = $new -}}
{{- $also = "" -}}
{{- end -}}
{{- $_ := set $resolved $key $used -}}
{{- if $also }}{{ $_ := set $resolved (print $key "-also") $also }}{{ end -}}
{{- end -}}

{{- $_ := set $auth "resolved" $resolved -}}
{{- $_ := set $auth "continuesRotation" (and (contains "-also" (keys $stored | join " ")) (not (deepEqual $stored $resolved))) -}}
{{- end -}}
{{- end -}}

{{/* Maps each variable of a component to its key in the Secret, as YAML. Takes (list $ COMPONENT). */}}
{{- define "keyway.passwordVariables" -}}
{{- $ := index . 0 -}}
{{- $component := index . 1 -}}
KEYWAY_META_SECRET: meta-secret
KEYWAY_CLUSTER_PASSWORD: cluster-password
{{- if eq $component "shards" }}
KEYWAY_CLUSTER_PASSWORD_ALSO: cluster-password-also
{{- else if $.Values.auth.requireClientPassword }}
KEYWAY_REQUIREPASS: requirepass
{{- end }}
{{- if and (eq $component "proxy") $.Values.auth.requireClientPassword }}
KEYWAY_REQUIREPASS_ALSO: requirepass-also
{{- end }}
{{- if eq $component "meta" }}
KEYWAY_META_SECRET_ALSO: meta-secret-also
{{- end }}
{{- if has $component (list "proxy" "meta") }}
KEYWAY_STATUS_PASSWORD: status-password
{{- end }}
{{- if and $.Values.podMonitor.enabled (has $component (list "meta" "setup")) }}
KEYWAY_METRICS_PASSWORD: metrics-password
{{- end }}
{{- end -}}

{{/* Changes with the passwords of a component, so that its pods restart. Takes (list $ COMPONENT). */}}
{{- define "keyway.passwordChecksum" -}}
{{- $ := index . 0 -}}
{{- include "keyway.resolvePasswords" $ -}}
{{- $text := get $.Values.auth.resolved "checksum-salt" -}}
{{- range $key := fromYaml (include "keyway.passwordVariables" .) -}}
{{- $text = print $text "\n" (get $.Values.auth.resolved $key) -}}
{{- end -}}
{{- sha256sum $text | trunc 12 -}}
{{- end -}}

{{/* Lists KEY:HASH for the passwords that a rollback would restore. Takes (list $ WITH_ALSO). */}}
{{- define "keyway.fingerprints" -}}
{{- $ := index . 0 -}}
{{- $withAlso := index . 1 -}}
{{- include "keyway.resolvePasswords" $ -}}
{{- range $key, $password := ternary $.Values.auth.resolved dict (empty $.Values.auth.existingSecret) -}}
{{- if or $withAlso (not (hasSuffix "-also" $key)) -}}
{{- printf "%s:%s " (trimSuffix "-also" $key) (print (get $.Values.auth.resolved "checksum-salt") $password | sha256sum | trunc 12) -}}
{{- end -}}
{{- end -}}
{{- end -}}
