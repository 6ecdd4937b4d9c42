{{- /* `helm upgrade --reuse-values` from 0.2 has no such values. */}}
{{- if (.Values.log).enabled }}
{{- $values := .Values.log }}
{{- $claim := default (printf "%s-log" (include "keyway.name" .)) $values.existingClaim }}
{{- $volumes := dict "/log" (dict "name" "log" "persistentVolumeClaim" (dict "claimName" $claim)) }}
{{- $env := dict "TMPDIR" "/log/.tmp" }}
{{- $args := list "sh" "/etc/keyway/log.sh" (print "/log/" (default .Release.Name $values.directory)) "--keep" $values.keep }}
{{- with $values.remote }}
{{- $args = concat $args (list "--remote" .) }}
{{- end }}
{{- with $values.rcloneSecret }}
{{- $_ := set $volumes "/run/keyway-rclone" (dict "name" "rclone" "secret" (dict "secretName" .)) }}
{{- $_ := set $env "RCLONE_CONFIG" "/run/keyway-rclone/rclone.conf" }}
{{- end }}
{{- if not $values.existingClaim }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{- include "keyway.metadata" (list . "log" "log") }}
  annotations:
    helm.sh/resource-policy: keep
spec: {{ include "keyway.claim" $values.storage }}
{{- end }}
---
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "keyway.metadata" (list . "log" "log") }}
spec:
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: {{- include "keyway.selector" (list . "log") | nindent 6 }}
  {{- /* The follower reads its passwords only when it starts. */}}
  {{- $template := fromYaml (include "keyway.podTemplate" (dict "root" . "component" "log" "volumes" $volumes "env" $env "args" $args)) }}
  {{- $_ := set $template.metadata.annotations "checksum/passwords" (include "keyway.passwordChecksum" (list . "log")) }}
  template: {{- toYaml $template | nindent 4 }}
{{- end }}
