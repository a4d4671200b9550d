{{- /* The helper pods of restore.sh, which runs its commands in them. */}}
{{- define "conuredb.restoreHelper" -}}
metadata:
  labels: {{ include "conuredb.toolLabels" . | nindent 4 }}
spec:
  {{- include "conuredb.podSecurity" . | nindent 2 }}
  restartPolicy: Never
  terminationGracePeriodSeconds: 1
  containers:
    - name: restore
      {{- include "conuredb.container" . | nindent 6 }}
      command: [sleep, infinity]
      resources:
        requests: { cpu: 10m, memory: 32Mi }
{{- end }}
{{- $name := include "conuredb.fullname" . }}
{{- $location := (.Values.continuousBackup).location | default "" }}
{{- if or .Values.backup.schedule $location }}
apiVersion: v1
kind: PodTemplate
metadata:
  name: {{ $name }}-restore
  labels: {{ include "conuredb.labels" . | nindent 4 }}
  annotations:
    conuredb/replicas: {{ (include "conuredb.nodes" . | fromYaml).replicas | quote }}
    conuredb/nodes: {{ include "conuredb.nodeSelector" . | replace ": " "=" | replace "\n" "," | quote }}
    conuredb/location: {{ $location | quote }}
template:
  {{- include "conuredb.restoreHelper" . | nindent 2 }}
        env: {{ include "conuredb.settings" . | nindent 10 }}
        {{- with (.Values.continuousBackup).credentialsSecret }}
        envFrom:
          - secretRef: { name: {{ . }} }
        {{- end }}
        volumeMounts:
          - { name: data, mountPath: /data }
          {{- if (.Values.encryption).keySecret }}
          - { name: encryption, mountPath: /etc/conuredb/encryption, readOnly: true }
          {{- end }}
    volumes:
      - name: data
        persistentVolumeClaim: { claimName: data-{{ $name }}-0 }
      {{- with (.Values.encryption).keySecret }}
      - name: encryption
        secret: { secretName: {{ . }}, defaultMode: 0440 }
      {{- end }}
{{- end }}
{{- if .Values.backup.schedule }}
---
apiVersion: v1
kind: PodTemplate
metadata:
  name: {{ $name }}-restore-source
  labels: {{ include "conuredb.labels" . | nindent 4 }}
  annotations:
    conuredb/file: {{ .Values.backup.restore | default "" | quote }}
template:
  {{- include "conuredb.restoreHelper" . | nindent 2 }}
        volumeMounts:
          - { name: backups, mountPath: /backups, readOnly: true }
    volumes:
      - name: backups
        persistentVolumeClaim: { claimName: {{ $name }}-backup }
{{- end }}
