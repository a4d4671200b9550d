{{- if .Values.backup.schedule }}
{{- $name := printf "%s-backup" (include "conuredb.fullname" .) }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $name }}
  labels: {{ include "conuredb.labels" . | nindent 4 }}
  annotations:
    # Keep the backups when the release is uninstalled.
    helm.sh/resource-policy: keep
spec:
  accessModes: [ReadWriteOnce]
  {{- with .Values.backup.pvc.storageClassName }}
  storageClassName: {{ . }}
  {{- end }}
  resources:
    requests: { storage: {{ .Values.backup.pvc.size }} }
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}
  labels: {{ include "conuredb.labels" . | nindent 4 }}
spec:
  schedule: {{ .Values.backup.schedule | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      template:
        metadata:
          labels: {{ include "conuredb.toolLabels" . | nindent 12 }}
        spec:
          {{- include "conuredb.podSecurity" . | nindent 10 }}
          restartPolicy: Never
          containers:
            - name: backup
              {{- include "conuredb.tool" . | nindent 14 }}
              command: [sh, -euc]
              args:
                # A backup gets its final name only after full verification, and only then is the oldest deleted.
                - |
                  rm -f /backups/*.part
                  file=/backups/$(date -u +%Y%m%dT%H%M%SZ).backup
                  conuresh --timeout 1h backup "$file.part"
                  conure-db verify-backup "$file.part"
                  mv "$file.part" "$file"
                  ls -r /backups/*.backup | tail -n +{{ add1 .Values.backup.keep }} | xargs -r rm
              volumeMounts:
                - { name: backups, mountPath: /backups }
                {{- include "conuredb.toolMounts" . | nindent 16 }}
          volumes:
            - name: backups
              persistentVolumeClaim: { claimName: {{ $name }} }
            {{- include "conuredb.toolVolumes" . | nindent 12 }}
{{- end }}
