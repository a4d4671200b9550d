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
{{- $pod := printf "%s\n%s" (include "conuredb.podSecurity" .) (include "conuredb.container" .) }}
# Most storage classes bind a claim only when a pod uses it, and `helm --wait` waits for that. The name follows the pod's
# settings, because those of a Job cannot change.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "conuredb.fullname" . }}-bind-{{ printf "%s\n%s" $pod (include "conuredb.labels" .) | sha256sum | trunc 8 }}
  labels: {{ include "conuredb.toolLabels" . | nindent 4 }}
spec:
  template:
    metadata:
      labels: {{ include "conuredb.toolLabels" . | nindent 8 }}
    spec:
      {{- include "conuredb.podSecurity" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: bind
          {{- include "conuredb.container" . | nindent 10 }}
          command: [test, -w, /backups]
          resources:
            requests: { cpu: 10m, memory: 32Mi }
          volumeMounts:
            - { name: backups, mountPath: /backups }
      volumes:
        - name: backups
          persistentVolumeClaim: { claimName: {{ $name }} }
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
                  {{- include "conuredb.checkLogin" . | nindent 18 }}
                  check_login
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
