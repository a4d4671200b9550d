{{/* Settings shared by all pods, which satisfy the "restricted" Pod Security Standard. */}}

{{- define "conuredb.podSecurity" -}}
automountServiceAccountToken: false
# Service links would add environment variables for every Service in the namespace.
enableServiceLinks: false
securityContext:
  runAsNonRoot: {{ .Values.security.runAsNonRoot }}
  runAsUser: {{ .Values.security.runAsUser }}
  fsGroup: {{ .Values.security.fsGroup }}
  # Avoids changing the ownership of every file on the volume at each start.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
{{- with .Values.imagePullSecrets }}
imagePullSecrets: {{ toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{ toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{ toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{- define "conuredb.container" -}}
image: {{ include "conuredb.image" . | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{- /* A container that runs conuresh: its connection settings and small resource requests. */}}
{{- define "conuredb.tool" -}}
{{ include "conuredb.container" . }}
env:
  - { name: CONURE_SERVER, value: {{ include "conuredb.url" . | quote }} }
  {{- if eq (include "conuredb.scheme" .) "https" }}
  - { name: CONURE_CA, value: /etc/conuredb/tls/ca.crt }
  {{- end }}
  {{- with include "conuredb.adminToken" . }}
  # A generated Secret does not exist yet at the pre-update check that precedes it.
  - name: CONURE_TOKEN
    valueFrom: { secretKeyRef: { name: {{ . }}, key: token, optional: {{ not $.Values.auth.adminTokenSecret }} } }
  {{- end }}
  {{- if not (include "conuredb.generatesToken" .) }}
  # The nodes still require this one in the update that replaces it.
  - name: GENERATED_TOKEN
    valueFrom: { secretKeyRef: { name: {{ include "conuredb.generatedToken" . }}, key: token, optional: true } }
  {{- end }}
  {{- with .Values.auth.rootPasswordSecret }}
  - { name: CONURE_USER, value: root }
  # Optional, because a parent chart creates its Secret only after the pre-update check.
  - name: CONURE_PASSWORD
    valueFrom: { secretKeyRef: { name: {{ quote . }}, key: {{ include "conuredb.rootPasswordKey" $ }}, optional: true } }
  {{- end }}
resources:
  requests: { cpu: 10m, memory: 32Mi }
{{- end }}

{{- /* The shell function `check_login`, which ends a tool with advice if the nodes reject its credentials. */}}
{{- define "conuredb.checkLogin" -}}
check_login() {
  case $(conuresh status 2>&1 >/dev/null) in *'login USER'*)
    echo "error: the nodes reject the credentials of this pod (401)."
    {{- if include "conuredb.adminToken" . }} \
      "They accept a new token in the Secret {{ include "conuredb.adminToken" . }} within two minutes, so try again then. Nodes older than 0.8" \
      "need a restart. To switch to another Secret, first put its token into the old one."
    {{- else if .Values.auth.rootPasswordSecret }} \
      "Put the current password of root into the Secret {{ .Values.auth.rootPasswordSecret }}: changing the Secret does not change the password."
    {{- else }} \
      "The cluster requires credentials, so change auth in one upgrade with update.check=false."
    {{- end }} >&2
    exit 1
  esac
}
{{- end }}

{{- /* The resources of a node. Its memory follows docs/SIZING.md unless the values name some, or a setting that
decides how much it needs. A default in values.yaml would be
merged with the user's, and a limit could then lie below the request. */}}
{{- define "conuredb.nodeResources" -}}
{{- $resources := deepCopy (.resources | default dict) }}
{{- $defaults := dict "requests" (dict "memory" "256Mi") }}
{{- $needsMore := regexMatch "cache_bytes|memory_bytes|max_value_bytes|max_connections|max_watchers" (toYaml .config) }}
{{- if not (or (($resources.requests).memory) (($resources.limits).memory) $needsMore) }}
{{- $defaults = dict "requests" (dict "memory" "512Mi") "limits" (dict "memory" "512Mi") }}
{{- end }}
{{- merge $resources $defaults | toYaml }}
{{- end }}

{{- define "conuredb.url" -}}
{{ include "conuredb.scheme" . }}://{{ include "conuredb.fullname" . }}.{{ .Release.Namespace }}.svc:{{ include "conuredb.port" . }}
{{- end }}

{{- /* The CA certificate with which tools verify nodes. Its volume is optional, because the Secret may not exist yet at
the first pre-update check. */}}
{{- define "conuredb.toolMounts" -}}
{{- if include "conuredb.tlsSecret" . -}}
- { name: tls, mountPath: /etc/conuredb/tls, readOnly: true }
{{- end }}
{{- end }}

{{- define "conuredb.toolVolumes" -}}
{{- if include "conuredb.tlsSecret" . -}}
- name: tls
  secret: { secretName: {{ include "conuredb.tlsSecret" . }}, defaultMode: 0440, optional: true, items: [{ key: ca.crt, path: ca.crt }] }
{{- end }}
{{- end }}
