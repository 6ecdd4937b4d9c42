{{- if .Values.backup.enabled }}
{{- $values := .Values.backup }}
{{- $volumes := fromYaml (include "keyway.backupVolume" .) }}
{{- if not $values.existingClaim }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{- include "keyway.metadata" (list . "backup" "backups") }}
  annotations:
    helm.sh/resource-policy: keep
spec: {{ include "keyway.claim" $values.storage }}
{{- end }}
---
apiVersion: batch/v1
kind: CronJob
metadata: {{- include "keyway.metadata" (list . "backup" "backup") }}
spec:
  schedule: {{ quote $values.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      activeDeadlineSeconds: {{ int $values.timeoutSeconds }}
      backoffLimit: 3
      template: {{- include "keyway.podTemplate" (dict
        "root" . "component" "backup" "volumes" $volumes "pod" "restartPolicy: Never"
        "args" (list "sh" "/etc/keyway/backup.sh" (print "/backups/" .Release.Name) (toString (int $values.keep)))) | nindent 8 }}
---
# Scale this to one pod to list, copy or restore the backups.
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "keyway.metadata" (list . "backup" "restore") }}
spec:
  replicas: 0
  strategy: {type: Recreate}
  selector:
    matchLabels: {{- include "keyway.selector" (list . "backup") | nindent 6 }}
    matchExpressions: [{key: batch.kubernetes.io/job-name, operator: DoesNotExist}]
  template: {{- include "keyway.podTemplate" (dict "root" . "component" "backup" "volumes" $volumes "args" (list "sleep" "infinity")) | nindent 4 }}
{{- end }}
