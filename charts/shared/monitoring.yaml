{{- $peers := include "conuredb.peers" . }}
{{- if .Values.serviceMonitor.enabled }}
# Scrapes every node, ready or not.
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "conuredb.fullname" . }}
  labels: {{ merge (include "conuredb.labels" . | fromYaml) .Values.serviceMonitor.labels | toYaml | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "conuredb.selector" . | nindent 6 }}
      app.kubernetes.io/component: peers
  endpoints:
    - port: {{ include "conuredb.scheme" . }}
      path: /metrics
      interval: {{ .Values.serviceMonitor.interval }}
      {{- if eq (include "conuredb.scheme" .) "https" }}
      scheme: https
      tlsConfig:
        serverName: {{ include "conuredb.fullname" . }}.{{ .Release.Namespace }}.svc
        ca: { secret: { name: {{ include "conuredb.tlsSecret" . }}, key: ca.crt } }
      {{- end }}
      {{- with .Values.serviceMonitor.tokenSecret | default (and (include "conuredb.generatesToken" .) (include "conuredb.generatedToken" .)) }}
      authorization:
        credentials: { name: {{ . }}, key: token }
      {{- end }}
{{- end }}
{{- if .Values.prometheusRule.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "conuredb.fullname" . }}
  labels: {{ merge (include "conuredb.labels" . | fromYaml) .Values.prometheusRule.labels | toYaml | nindent 4 }}
spec:
  {{- /* A ServiceMonitor's job is the name of the Service. */}}
  {{- .Files.Get "alerts.yml" | replace `job="conuredb"` (printf `job="%s"` $peers) | nindent 2 }}
{{- end }}
