{{- define "conuredb.clientPorts" -}}
{{- if eq (include "conuredb.scheme" .) "http" -}}
- { name: http, port: {{ .Values.service.httpPort }}, targetPort: http }
{{ end }}
{{- if include "conuredb.tlsSecret" . -}}
- { name: https, port: {{ .Values.service.httpsPort }}, targetPort: https }
{{ end }}
{{- with include "conuredb.etcdPort" . -}}
- { name: etcd, port: {{ . }}, targetPort: etcd }
{{ end }}
{{- end -}}
# The client Service, which routes to ready nodes.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "conuredb.fullname" . }}
  labels: {{ include "conuredb.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations: {{ toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector: {{ include "conuredb.nodeSelector" . | nindent 4 }}
  ports: {{ include "conuredb.clientPorts" . | trim | nindent 4 }}
---
# The headless Service gives each node a DNS name, even before it is ready: a node needs its peers to become ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "conuredb.peers" . }}
  labels:
    {{- include "conuredb.labels" . | nindent 4 }}
    app.kubernetes.io/component: peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ include "conuredb.nodeSelector" . | nindent 4 }}
  ports:
    {{- include "conuredb.clientPorts" . | trim | nindent 4 }}
    - { name: raft, port: {{ .Values.service.raftPort }}, targetPort: raft }
