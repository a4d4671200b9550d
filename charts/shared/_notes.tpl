{{/* The part of NOTES.txt that both charts share. */}}

{{- define "conuredb.notes" -}}
{{- $name := include "conuredb.fullname" . }}
{{- $scheme := include "conuredb.scheme" . -}}
Inside the cluster, clients use

  {{ include "conuredb.url" . }}
{{- with include "conuredb.etcdPort" . }}

and etcd clients use

  {{ include "conuredb.etcdScheme" $ }}://{{ $name }}.{{ $.Release.Namespace }}.svc:{{ . }}
{{- end }}

From this machine:

  kubectl -n {{ .Release.Namespace }} port-forward svc/{{ $name }} {{ include "conuredb.port" . }}
  curl {{ if eq $scheme "https" }}--cacert ca.crt {{ end }}{{ $scheme }}://localhost:{{ include "conuredb.port" . }}/readyz

The web console is at /ui/ on that port. To open a shell:

  kubectl -n {{ .Release.Namespace }} exec -it {{ $name }}-0 -- conuresh

{{ if .Values.auth.rootPasswordSecret -}}
Clients need credentials. Log in as root, with the password in the Secret {{ .Values.auth.rootPasswordSecret }}:

  kubectl -n {{ .Release.Namespace }} exec -it {{ $name }}-0 -- sh -c 'CONURE_USER=root CONURE_PASSWORD=$(cat /etc/conuredb/root/password) conuresh'
{{- else if include "conuredb.adminToken" . -}}
Clients need credentials. That shell has the admin token, which gives full access; from this machine, read it and send it with

  export CONURE_TOKEN=$(kubectl -n {{ .Release.Namespace }} get secret {{ include "conuredb.adminToken" . }} -o jsonpath={.data.token} | base64 -d)
  curl {{ if eq $scheme "https" }}--cacert ca.crt {{ end }}-H "Authorization: Bearer $CONURE_TOKEN" {{ $scheme }}://localhost:{{ include "conuredb.port" . }}/status

Give each application its own user, with `role set`, `user add` and `token new` in the shell. The first user must be an admin:

  kubectl -n {{ .Release.Namespace }} exec -it {{ $name }}-0 -- conuresh user add ada --admin
{{- else if .Values.auth.open -}}
auth.open is set: until there are users, any client that reaches that port has full access.
{{- end }}

To expand the volumes, upgrade with a larger {{ ternary "pvc.size" "voters.pvc.size" (not .Values.voters) }}. That upgrade changes nothing, but prints the required steps.
`helm uninstall` keeps the volumes{{ if .Values.backup.schedule }}, the backups{{ end }} and the generated Secrets, so that reinstalling recovers the data. To delete them:

  kubectl -n {{ .Release.Namespace }} delete pvc,secret -l app.kubernetes.io/name=conuredb,app.kubernetes.io/instance={{ .Release.Name }}
{{- end }}
