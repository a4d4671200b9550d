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
A new cluster requires authentication. Log in as root, with the password in the Secret {{ .Values.auth.rootPasswordSecret }}:

  kubectl -n {{ .Release.Namespace }} exec -it {{ $name }}-0 -- sh -c 'CONURE_USER=root CONURE_PASSWORD=$(cat /etc/conuredb/root/password) conuresh'
{{- else if .Values.auth.adminTokenSecret -}}
Authentication is required. Create the first user with the token in the Secret {{ .Values.auth.adminTokenSecret }}:

  kubectl -n {{ .Release.Namespace }} exec -it {{ $name }}-0 -- conuresh --token-file /etc/conuredb/admin/token user add ada --admin
{{- else -}}
Until there are users, any client that reaches that port has full access. Set auth.adminTokenSecret to require authentication{{ if not .Values.networkPolicy.enabled }}, and networkPolicy to restrict who can connect{{ end }}.
{{- end }}

To expand the volumes, upgrade with a larger {{ ternary "pvc.size" "voters.pvc.size" (not .Values.voters) }}. That upgrade changes nothing, but prints the required steps.
`helm uninstall` keeps the volumes{{ if .Values.backup.schedule }}, the backups{{ end }} and the cluster secret, so that reinstalling recovers the data. To delete them:

  kubectl -n {{ .Release.Namespace }} delete pvc,secret -l app.kubernetes.io/name=conuredb,app.kubernetes.io/instance={{ .Release.Name }}
{{- end }}
