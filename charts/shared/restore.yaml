{{- if .Values.backup.schedule }}
{{- $name := include "conuredb.fullname" . }}
{{- $nodes := list }}
{{- range until (int (include "conuredb.nodes" . | fromYaml).replicas) }}
  {{- $nodes = append $nodes (printf "%s://%s-%d.%s:%s" (include "conuredb.scheme" $) $name . (include "conuredb.domain" $) (include "conuredb.port" $)) }}
{{- end }}
# Never runs on a schedule. It replaces the first node's data with the latest backup. Stop all nodes, then run:
# kubectl create job --from=cronjob/{{ $name }}-restore NAME
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}-restore
  labels: {{ include "conuredb.labels" . | nindent 4 }}
spec:
  schedule: "0 0 1 1 *"
  suspend: true
  jobTemplate:
    spec:
      backoffLimit: 0
      template:
        metadata:
          labels: {{ include "conuredb.toolLabels" . | nindent 12 }}
        spec:
          {{- include "conuredb.podSecurity" . | nindent 10 }}
          restartPolicy: Never
          containers:
            - name: restore
              {{- include "conuredb.tool" . | nindent 14 }}
              command: [sh, -euc]
              args:
                - |
                  if conuresh --timeout 3s --server {{ join "," $nodes }} status; then
                    echo 'A node is still running. Stop all nodes first: kubectl scale statefulset {{ $name }} --replicas=0' >&2
                    exit 1
                  fi
                  file={{ .Values.backup.restore | default "$(ls -r /backups | grep 'backup$' | head -n 1)" }}
                  conure-db restore --from "/backups/$file" --data-dir /data/restored --node-id {{ $name }}-0
                  {{- if (.Values.encryption).keySecret }} --encryption-key-file /etc/conuredb/encryption/key{{ end }}
                  if [ -e /data/conuredb ]; then mv /data/conuredb "/data/before-$(date -u +%Y%m%dT%H%M%SZ)"; fi
                  mv /data/restored /data/conuredb
              volumeMounts:
                - { name: backups, mountPath: /backups, readOnly: true }
                - { name: data, mountPath: /data }
                {{- if (.Values.encryption).keySecret }}
                - { name: encryption, mountPath: /etc/conuredb/encryption, readOnly: true }
                {{- end }}
                {{- include "conuredb.toolMounts" . | nindent 16 }}
          volumes:
            - name: backups
              persistentVolumeClaim: { claimName: {{ $name }}-backup }
            - name: data
              persistentVolumeClaim: { claimName: data-{{ $name }}-0 }
            {{- with (.Values.encryption).keySecret }}
            - name: encryption
              secret: { secretName: {{ . }}, defaultMode: 0440 }
            {{- end }}
            {{- include "conuredb.toolVolumes" . | nindent 12 }}
{{- end }}
