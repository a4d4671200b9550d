{{- if not .Values.clusterSecret.existingSecret }}
{{- $name := include "conuredb.clusterSecret" . }}
{{- $kept := (lookup "v1" "Secret" .Release.Namespace $name).data | default dict }}
# The shared secret with which nodes authenticate each other. Generated once and, like the volumes, kept on uninstall.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{ include "conuredb.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
immutable: true
data:
  secret: {{ $kept.secret | default (randAlphaNum 48 | b64enc) }}
{{- end }}
{{- if include "conuredb.generatesToken" . }}
{{- $name := include "conuredb.generatedToken" . }}
{{- $kept := (lookup "v1" "Secret" .Release.Namespace $name).data | default dict }}
---
# The token with full access. Generated once and kept on uninstall; it can be replaced.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{ include "conuredb.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
data:
  token: {{ $kept.token | default (randAlphaNum 48 | b64enc) }}
{{- end }}
