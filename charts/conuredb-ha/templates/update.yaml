{{- if .Values.update.check }}
{{- $name := include "conuredb.fullname" . }}
{{- $scheme := include "conuredb.scheme" . }}
{{- $suffix := printf "%s:%s" (include "conuredb.domain" .) (include "conuredb.port" .) }}
{{- $pods := list }}
{{- $urls := list }}
{{- range until (int .Values.voters.replicas) }}
{{- $pods = append $pods (printf "%s-%d" $name .) }}
{{- $urls = append $urls (printf "%s://%s-%d.%s" $scheme $name . $suffix) }}
{{- end }}
# Runs before any pod changes: removes the members whose pods will be deleted, and rejects an update that would lose
# quorum. A node cannot remove itself when it stops, because it cannot distinguish scaling down from a restart.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-update
  labels: {{ include "conuredb.toolLabels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 240
  template:
    metadata:
      labels: {{ include "conuredb.toolLabels" . | nindent 8 }}
    spec:
      {{- include "conuredb.podSecurity" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: update
          {{- include "conuredb.tool" . | nindent 10 }}
          command: [sh, -euc]
          args:
            # Exit status 3 means that no server is reachable. A stopped cluster has no quorum to lose.
            - |
              unless_stopped() { conuresh "$@" || [ $? = 3 ]; }
              # Use the remaining pods directly: for a few seconds, the Service still routes to a removed node.
              export CONURE_SERVER={{ join "," $urls }}
              {{- if .Values.auth.adminTokenSecret }}
              # Nodes that do not have the admin token yet reject it as unknown.
              conuresh status >/dev/null 2>&1 || export CONURE_TOKEN=
              {{- end }}
              unless_stopped remove --match '{{ $name }}-[0-9]*' --except {{ join "," $pods }}
              unless_stopped --timeout 5s spare --order {{ reverse $pods | join "," }}
          {{- with include "conuredb.toolMounts" . }}
          volumeMounts: {{ . | nindent 12 }}
          {{- end }}
      {{- with include "conuredb.toolVolumes" . }}
      volumes: {{ . | nindent 8 }}
      {{- end }}
{{- end }}
