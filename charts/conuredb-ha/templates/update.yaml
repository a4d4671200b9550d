{{- if .Values.update.check }}
{{- $name := include "conuredb.fullname" . }}
{{- $links := printf "%s_SERVICE" ($name | upper | replace "-" "_") }}
{{- $pods := list }}
{{- range until (int .Values.voters.replicas) }}
{{- $pods = append $pods (printf "%s-%d" $name .) }}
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
      {{- /* The links have the address and the ports of the Service before the update. */}}
      {{- include "conuredb.podSecurity" . | replace "enableServiceLinks: false" "enableServiceLinks: true" | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: update
          {{- include "conuredb.tool" . | nindent 10 }}
          command: [bash, -euc]
          args:
            - |
              {{- include "conuredb.checkLogin" . | nindent 14 }}
              # Tries the remaining pods with a scheme, at its new and its old port. Status 3 means that none is reachable.
              reach() {
                for port in $(printf '%s\n' "${@:2}" | uniq); do
                  CONURE_SERVER=$(printf "$1://%s.{{ include "conuredb.domain" . }}:$port\n" {{ join " " $pods }} | paste -sd,)
                  conuresh --timeout 10s status &>/dev/null || [ $? != 3 ] && return
                done
                return 1
              }
              reach_http() { reach http {{ .Values.service.httpPort }} {{ printf "${%s_PORT_HTTP:-}" $links }}; }
              reach_https() {
                export CONURE_CA=/etc/conuredb/tls/ca.crt
                [ -f $CONURE_CA ] && reach https {{ .Values.service.httpsPort }} {{ printf "${%s_PORT_HTTPS:-}" $links }}
              }
              if ! { reach_{{ include "conuredb.scheme" . }}{{ if .Values.tls.mixed }} || reach_https{{ end }}; }; then
                # A Service without ready pods refuses connections. A stopped cluster has no quorum to lose.
                timeout 10 bash -c "</dev/tcp/{{ printf "${%s_HOST:-}/${%s_PORT:-}" $links $links }}" 2>/dev/null || [ $? = 124 ] || exit 0
                echo "error: the nodes are running, but cannot be reached with the new values, so this update would cut off their" \
                  "clients and each other. To turn TLS on or off, first upgrade with the certificates and tls.mixed=true. A new" \
                  "Secret must trust the old CA. To update anyway, set update.check=false." >&2
                exit 1
              fi
              {{- if include "conuredb.closesByDefault" . }}
              # Argo CD cannot query the cluster while it renders the templates, so this is checked again here.
              if CONURE_TOKEN= conuresh user list &>/dev/null; then
                echo "error: {{ $name }} {{ include "conuredb.openRemedy" . }}" >&2
                exit 1
              fi
              {{- end }}
              # The nodes have the credentials of the previous values, or none.
              conuresh status &>/dev/null || export CONURE_TOKEN=${GENERATED_TOKEN:-}
              conuresh status &>/dev/null || export CONURE_TOKEN=
              check_login
              conuresh --timeout 90s remove --match '{{ $name }}-[0-9]*' --except {{ join "," $pods }}
              # Name servers may give a new pod's address only after 30 s.
              conuresh --timeout 45s spare --order {{ reverse $pods | join "," }}
          {{- with include "conuredb.toolMounts" . }}
          volumeMounts: {{ . | nindent 12 }}
          {{- end }}
      {{- with include "conuredb.toolVolumes" . }}
      volumes: {{ . | nindent 8 }}
      {{- end }}
{{- end }}
