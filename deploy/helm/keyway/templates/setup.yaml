{{- /*
This is not a hook, because `helm install --wait` runs hooks only after the proxies are ready, which needs the cluster.
A Job cannot be changed, so each revision gets a new one. The hash covers tools for which the revision is always 1.
*/}}
{{- if .Values.setup.enabled }}
{{- $prefix := include "keyway.name" . }}
{{- $component := list . "setup" }}
{{- $values := .Values.setup }}
{{- $hash := print .Release.Revision .Chart.Version (toJson (omit .Values "auth")) .Values.auth.existingSecret | sha256sum | trunc 8 }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $prefix }}-setup
  namespace: {{ .Release.Namespace }}
  labels: {{- include "keyway.labels" $component | nindent 4 }}
data:
  setup.sh: {{ .Files.Get "scripts/setup.sh" | quote }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $prefix }}-setup-{{ $hash }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "keyway.labels" $component | nindent 4 }}
spec:
  activeDeadlineSeconds: {{ int $values.timeoutSeconds }}
  backoffLimit: 3
  template:
    metadata:
      labels: {{ merge (fromYaml (include "keyway.selector" $component)) (default dict $values.podLabels) | toJson }}
      annotations: {{ toJson (default dict $values.podAnnotations) }}
    spec:
      {{- include "keyway.pod" $component | nindent 6 }}
      {{- with $values.affinity }}
      affinity: {{ toJson . }}
      {{- end }}
      restartPolicy: Never
      containers:
        - name: setup
          args:
            - sh
            - /etc/keyway/setup.sh
            - {{ include "keyway.metaNodes" . }}
            {{- if .Values.shards.enabled }}
            - create
            {{- range $shard := until (int .Values.shards.count) }}
            - "{{ range $ordinal := until (int (add1 $.Values.shards.replicas)) }}{{ if $ordinal }} {{ end }}{{ $prefix }}-shard-{{ add1 $shard }}-{{ $ordinal }}.{{ include "keyway.clusterNodes" $ }}{{ end }}"
            {{- end }}
            {{- else }}
            - attach
            {{- range .Values.externalCluster.nodes }}
            - {{ quote . }}
            {{- end }}
            {{- end }}
          {{- include "keyway.container" $component | nindent 10 }}
          volumeMounts:
            - {name: config, mountPath: /etc/keyway, readOnly: true}
            {{- range $values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - {name: config, configMap: {name: {{ $prefix }}-setup}}
        {{- range $values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
{{- end }}
