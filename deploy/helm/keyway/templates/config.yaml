{{- define "keyway.tlsConf" }}
{{- if .Values.tls.enabled }}
tls-cluster yes
tls-replication yes
tls-ca-cert-file /run/keyway-tls/pods/ca.crt
tls-client-cert-file /run/keyway-tls/pods/tls.crt
tls-client-key-file /run/keyway-tls/pods/tls.key
{{- end }}
{{- end }}

{{- /* Makes a server accept only TLS. Takes (list PORT DIRECTORY). */}}
{{- define "keyway.tlsPort" }}
port 0
tls-port {{ index . 0 }}
tls-cert-file /run/keyway-tls/{{ index . 1 }}/tls.crt
tls-key-file /run/keyway-tls/{{ index . 1 }}/tls.key
{{- end }}

{{- define "keyway.conf.proxy" -}}
meta-nodes {{ include "keyway.metaNodes" . }}
metrics-port 9379
drain-delay {{ .Values.proxy.drainSeconds }}
drain-timeout {{ .Values.proxy.shutdownSeconds }}
shutdown-timeout {{ .Values.proxy.shutdownSeconds }}
{{- if .Values.proxy.sentinel.enabled }}
sentinel-port 26379
{{- end }}
{{- include "keyway.tlsConf" . }}
{{- if .Values.proxy.tls.secretName }}
{{- include "keyway.tlsPort" (list 7379 "clients") }}
tls-auth-clients no
{{- end }}
{{- include "keyway.directives" .Values.proxy.config }}
{{- end }}

{{- define "keyway.conf.meta" -}}
include /data/identity.conf
dir /data/meta
metrics-port 9380
cluster-nodes {{ ternary (printf "%s:6379" (include "keyway.host" (list . "shards"))) (join " " .Values.externalCluster.nodes) .Values.shards.enabled }}
{{- include "keyway.tlsConf" . }}
{{- if .Values.tls.enabled }}{{ include "keyway.tlsPort" (list 7380 "pods") }}{{ end }}
{{- include "keyway.directives" .Values.meta.config }}
{{- end }}

{{- /* Redis presents its server certificate as a client too, so that one CONFIG SET renews both. */}}
{{- define "keyway.conf.shards" -}}
{{- if .Values.tls.enabled -}}
tls-cluster yes
tls-replication yes
tls-ca-cert-file /run/keyway-tls/pods/ca.crt
{{- include "keyway.tlsPort" (list 6379 "pods") }}
{{- end }}
{{- include "keyway.directives" .Values.shards.config }}
{{- end }}

{{- $shards := include "keyway.shards" . -}}
apiVersion: v1
kind: ConfigMap
metadata: {{- include "keyway.metadata" (list . "config" "") }}
data:
  proxy.conf: | {{- include "keyway.conf.proxy" . | nindent 4 }}
  meta.conf: | {{- include "keyway.conf.meta" . | nindent 4 }}
  redis.conf: | {{- include "keyway.conf.shards" . | trim | nindent 4 }}
  cli.conf: |
    meta {{ include "keyway.metaNodes" . }}
    {{- if .Values.tls.enabled }}
    tls-for meta,redis{{ if .Values.proxy.tls.secretName }},proxy{{ end }}
    cacert /run/keyway-tls/pods/ca.crt
    cert /run/keyway-tls/pods/tls.crt
    key /run/keyway-tls/pods/tls.key
    {{- end }}
  release.sh: |
    release={{ .Release.Name }}
    handover_seconds={{ int .Values.handoverSeconds }}
    domain={{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
    proxy_service={{ include "keyway.host" (list . "proxy") }}:{{ .Values.proxy.service.port }}
    meta_hosts='{{ include "keyway.metaHosts" . }}'
    redis_service={{ include "keyway.host" (list . "shards") }}
    shards='{{ $shards }}'
    redis_hosts=$(echo "$shards" | tr , ' ')
    external_nodes='{{ join " " .Values.externalCluster.nodes }}'
    monitored={{ .Values.podMonitor.enabled }}
    storage='{{ include "keyway.storage" . }}'
    passwords_used='{{ include "keyway.fingerprints" (list . false) }}'
    passwords_accepted='{{ include "keyway.fingerprints" (list . true) }}'
    tls={{ .Values.tls.enabled }}
    tls_options='{{ if .Values.tls.enabled }}--tls --cacert /run/keyway-tls/pods/ca.crt --cert /run/keyway-tls/pods/tls.crt --key /run/keyway-tls/pods/tls.key{{ end }}'
  {{- (.Files.Glob "scripts/*.sh").AsConfig | nindent 2 }}
