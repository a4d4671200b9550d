{{/* Names and labels. Each chart also defines "conuredb.nodes": the replicas, pvc and resources of its nodes. */}}

{{- define "conuredb.fullname" -}}
{{- $name := .Release.Name -}}
{{- if not (contains "conuredb" $name) }}{{ $name = printf "%s-conuredb" $name }}{{ end -}}
{{- /* Pods and Jobs append suffixes, and a label is limited to 63 characters. */ -}}
{{- .Values.fullnameOverride | default $name | trunc 45 | trimSuffix "-" }}
{{- end }}

{{- define "conuredb.peers" }}{{ include "conuredb.fullname" . }}-peers{{ end }}

{{- /* The DNS domain of the nodes' pods. The resolver's search path appends the cluster domain. */}}
{{- define "conuredb.domain" }}{{ include "conuredb.peers" . }}.{{ .Release.Namespace }}.svc{{ end }}

{{- define "conuredb.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{- define "conuredb.clusterSecret" -}}
{{ .Values.clusterSecret.existingSecret | default (printf "%s-cluster-secret" (include "conuredb.fullname" .)) }}
{{- end }}

{{- define "conuredb.rootPasswordKey" }}{{ .Values.auth.rootPasswordKey | default "password" | quote }}{{ end }}

{{- /* The Secret with ca.crt, tls.crt and tls.key; empty without TLS. */}}
{{- define "conuredb.tlsSecret" -}}
{{- if .Values.tls.existingSecret }}{{ .Values.tls.existingSecret }}
{{- else if .Values.tls.issuerRef }}{{ include "conuredb.fullname" . }}-tls
{{- end }}
{{- end }}

{{- /* The scheme that every node accepts: http while the cluster migrates to TLS. */}}
{{- define "conuredb.scheme" }}{{ ternary "https" "http" (and (ne (include "conuredb.tlsSecret" .) "") (not .Values.tls.mixed)) }}{{ end }}

{{- define "conuredb.port" }}{{ eq (include "conuredb.scheme" .) "https" | ternary .Values.service.httpsPort .Values.service.httpPort }}{{ end }}

{{- /* The port at which other pods reach etcd's API; empty if they cannot. `config.etcd_addr` may also open it. */}}
{{- define "conuredb.etcdPort" -}}
{{- $address := toString ((.Values.config).etcd_addr | default "") }}
{{- $enabled := (.Values.etcd).enabled }}
{{- if regexMatch `^(0\.0\.0\.0|\[::\])?:[0-9]+$` $address }}{{ regexFind "[0-9]+$" $address }}
{{- else if and $enabled $address }}{{ fail "config.etcd_addr: etcd.enabled sets it; remove one of them" }}
{{- else if $enabled }}{{ int (.Values.service.etcdPort | default 2379) }}
{{- end }}
{{- end }}

{{- /* A node with certificates requires TLS from etcd clients in other pods, also with tls.mixed. */}}
{{- define "conuredb.etcdScheme" }}{{ if include "conuredb.tlsSecret" . }}https{{ else }}http{{ end }}{{ end }}

{{- define "conuredb.selector" -}}
app.kubernetes.io/name: conuredb
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "conuredb.labels" -}}
{{ include "conuredb.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version | replace "+" "_" }}
{{- end }}

{{- /* Selects only nodes, so that tool pods receive no client requests. */}}
{{- define "conuredb.nodeSelector" -}}
{{ include "conuredb.selector" . }}
app.kubernetes.io/component: node
{{- end }}

{{- define "conuredb.toolLabels" -}}
{{ include "conuredb.labels" . }}
app.kubernetes.io/component: tool
{{- end }}
