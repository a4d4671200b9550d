{{/* The credentials of a release. Unless the values name some or set auth.open, the chart generates an admin token. */}}

{{- define "conuredb.generatedToken" }}{{ include "conuredb.fullname" . }}-admin-token{{ end }}

{{- define "conuredb.generatesToken" -}}
{{- $auth := .Values.auth }}
{{- $hasOwn := or $auth.adminTokenSecret $auth.rootPasswordSecret (.Values.config).admin_token_file }}
{{- if and $auth.open $hasOwn }}{{ fail "auth.open=true has no effect with an admin token or a root password; remove one of them" }}{{ end }}
{{- if not (or $auth.open $hasOwn) }}true{{ end }}
{{- end }}

{{- /* The Secret with the admin token; empty if the nodes have none. */}}
{{- define "conuredb.adminToken" -}}
{{ include "conuredb.generatesToken" . | empty | ternary .Values.auth.adminTokenSecret (include "conuredb.generatedToken" .) }}
{{- end }}

{{- /* Whether a token is generated only by default, which must not lock out the clients of a store that runs already. */}}
{{- define "conuredb.closesByDefault" -}}
{{- if and (include "conuredb.generatesToken" .) (not (kindIs "bool" .Values.auth.open)) }}true{{ end }}
{{- end }}

{{- define "conuredb.openRemedy" -}}
runs without credentials, and its clients would be locked out. Set auth.open=true to keep it open to all pods, or auth.open=false to close it with a generated token.
{{- end }}

{{- /* Stops an update or a migration that would lock clients out, or that would lose the admin token of the old release. */}}
{{- define "conuredb.checkAuth" -}}
{{- $own := include "conuredb.fullname" . }}
{{- $names := list $own }}
{{- range .Values.joinExisting }}{{ $names = append $names (regexFind "[^/:.]+" (regexReplaceAll "^[a-z]+://" . "")) }}{{ end }}
{{- range $name := $names }}
  {{- with lookup "apps/v1" "StatefulSet" $.Release.Namespace $name }}
    {{- $secrets := dict }}
    {{- range dig "spec" "template" "spec" "volumes" list . }}{{ $_ := set $secrets .name (.secret).secretName }}{{ end }}
    {{- if and (ne $name $own) $secrets.admin (not $.Values.auth.adminTokenSecret) }}
      {{- fail (printf "%s has an admin token, which the new nodes need too; set auth.adminTokenSecret=%s" $name $secrets.admin) }}
    {{- end }}
    {{- if and (include "conuredb.closesByDefault" $) (not $secrets.admin) (not $secrets.root) }}
      {{- fail (printf "%s %s" $name (include "conuredb.openRemedy" $)) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}
