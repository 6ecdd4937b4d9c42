{{- /*
This is not a hook, because `helm install --wait` runs hooks only after the proxies are ready, which needs the cluster.
A Job cannot be changed, so each revision gets a new one. The hash covers tools for which the revision is always 1.
*/}}
{{- $hash := print .Release.Revision .Chart.Version (toJson (omit .Values "auth")) .Values.auth.existingSecret .Values.auth.requireClientPassword | sha256sum | trunc 8 }}
{{- if .Values.setup.enabled }}
{{- $volumes := dict }}
{{- /* Most storage classes create a volume only for a pod, and `helm --wait` waits for the volume. */}}
{{- if and .Values.backup.enabled (not .Values.backup.existingClaim) }}
{{- $claim := lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "%s-backups" (include "keyway.name" .)) }}
{{- if not (dig "spec" "volumeName" "" $claim) }}{{ $volumes = fromYaml (include "keyway.backupVolume" .) }}{{ end }}
{{- end }}
{{- with .Values.proxy.tls.secretName }}
{{- $secret := dict "secretName" . "optional" true "items" (list (dict "key" "ca.crt" "path" "ca.crt")) }}
{{- $_ := set $volumes "/run/keyway-tls/clients" (dict "name" "client-tls" "secret" $secret) }}
{{- end }}
apiVersion: batch/v1
kind: Job
metadata: {{- include "keyway.metadata" (list . "setup" (print "setup-" $hash)) }}
spec:
  activeDeadlineSeconds: {{ int .Values.setup.timeoutSeconds }}
  backoffLimit: 2
  template: {{- include "keyway.podTemplate" (dict
    "root" . "component" "setup" "volumes" $volumes "args" (list "sh" "/etc/keyway/setup.sh") "pod" "restartPolicy: Never") | nindent 4 }}
{{- end }}

{{- /* A rollback renders no templates, so only a hook can check it. A GitOps tool also runs these at the installation. */}}
{{- $next := dict
  "NEXT_HOSTS" (print (include "keyway.metaHosts" .) " " (include "keyway.shards" . | replace "," " "))
  "NEXT_TLS" (toString .Values.tls.enabled)
  "NEXT_STORAGE" (include "keyway.storage" .)
  "NEXT_PASSWORDS_USED" (include "keyway.fingerprints" (list . false))
  "NEXT_PASSWORDS_ACCEPTED" (include "keyway.fingerprints" (list . true)) }}
{{- /* guard.sh is that of the installed revision, so the checks that this release adds have to be in the command. */}}
{{- $checks := "check-migrations" }}
{{- if and (eq (include "keyway.keepsModules" .) "true") (eq (include "keyway.image" (list . "proxy")) (include "keyway.image" (list . "setup"))) }}
{{- $checks = print $checks " check-modules" }}
{{- end }}
{{- $added := printf `for check in %s; do
  problem=$(sh -c "$1" versions.sh $check 2>&1) || { echo "Nothing was changed. $problem" >&2; exit 1; }
done
` $checks }}
{{- range $event := list "upgrade" "rollback" }}
---
apiVersion: batch/v1
kind: Job
metadata: {{- include "keyway.metadata" (list $ "setup" (print "check-" $event)) }}
  annotations:
    helm.sh/hook: pre-{{ $event }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  activeDeadlineSeconds: 300
  backoffLimit: 0
  ttlSecondsAfterFinished: 3600
  template: {{- include "keyway.podTemplate" (dict
    "root" $ "component" "setup" "optional" true "env" (merge (dict "EVENT" $event) $next) "pod" "restartPolicy: Never"
    "args" (list "sh" "-c" (print "[ -e /etc/keyway/guard.sh ] || exit 0\n" (ternary $added "" (eq $event "upgrade")) ". /etc/keyway/guard.sh")
      "hook" ($.Files.Get "scripts/versions.sh"))) | nindent 4 }}
{{- end }}
