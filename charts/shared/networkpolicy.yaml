{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "conuredb.fullname" . }}
  labels: {{ include "conuredb.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{ include "conuredb.nodeSelector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{ port: raft }]
      from:
        - podSelector:
            matchLabels: {{ include "conuredb.nodeSelector" . | nindent 14 }}
    - ports:
        {{- if eq (include "conuredb.scheme" .) "http" }}
        - port: http
        {{- end }}
        {{- if include "conuredb.tlsSecret" . }}
        - port: https
        {{- end }}
        {{- if include "conuredb.etcdPort" . }}
        - port: etcd
        {{- end }}
      {{- /* Without clients, omit `from` to allow all sources. Listing only this release's pods would block all others. */}}
      {{- with .Values.networkPolicy.clients }}
      from:
        - podSelector:
            matchLabels: {{ include "conuredb.selector" $ | nindent 14 }}
        {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}
