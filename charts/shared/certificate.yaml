{{- if and .Values.tls.issuerRef (not .Values.tls.existingSecret) }}
{{- $name := include "conuredb.fullname" . }}
{{- $domain := include "conuredb.domain" . }}
{{- $cluster := .Values.clusterDomain | default "cluster.local" }}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}
  labels: {{ include "conuredb.labels" . | nindent 4 }}
spec:
  secretName: {{ include "conuredb.tlsSecret" . }}
  issuerRef: {{ toYaml .Values.tls.issuerRef | nindent 4 }}
  privateKey: { algorithm: ECDSA, size: 256, rotationPolicy: Always }
  usages: [digital signature, server auth, client auth]
  dnsNames:
    - "*.{{ $domain }}"
    - "*.{{ $domain }}.{{ $cluster }}"
    - {{ $domain }}
    - {{ $domain }}.{{ $cluster }}
    - {{ $name }}
    - {{ $name }}.{{ .Release.Namespace }}
    - {{ $name }}.{{ .Release.Namespace }}.svc
    - {{ $name }}.{{ .Release.Namespace }}.svc.{{ $cluster }}
    - localhost
{{- end }}
