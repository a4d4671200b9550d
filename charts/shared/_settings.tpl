{{/* The settings of a node, as a list of environment variables. */}}

{{- define "conuredb.settings" -}}
{{- $domain := include "conuredb.domain" . -}}
{{- $raft := int .Values.service.raftPort -}}
{{- $plain := int .Values.service.httpPort -}}
{{- $scheme := include "conuredb.scheme" . -}}
{{- $env := list
  (dict "name" "CONURE_NODE_ID" "valueFrom" (dict "fieldRef" (dict "fieldPath" "metadata.name")))
  (dict "name" "CONURE_DATA_DIR" "value" "/data/conuredb")
  (dict "name" "CONURE_RAFT_ADDR" "value" (printf ":%d" $raft))
  (dict "name" "CONURE_RAFT_ADVERTISE_ADDR" "value" (printf "$(CONURE_NODE_ID).%s:%d" $domain $raft))
  (dict "name" "CONURE_HTTP_ADDR" "value" (printf "%s:%d" (ternary "127.0.0.1" "" (eq $scheme "https")) $plain))
  (dict "name" "CONURE_HTTP_ADVERTISE_ADDR" "value" (printf "%s://$(CONURE_NODE_ID).%s:%s" $scheme $domain (include "conuredb.port" .)))
  (dict "name" "CONURE_CLUSTER_SECRET_FILE" "value" "/etc/conuredb/cluster/secret")
  (dict "name" "CONURE_MEMBERSHIP__REJOIN" "value" "true")
  (dict "name" "CONURE_SERVER" "value" (printf "http://127.0.0.1:%d" $plain)) -}}
{{- if include "conuredb.tlsSecret" . }}
  {{- $env = concat $env (list
    (dict "name" "CONURE_TLS_DIR" "value" "/etc/conuredb/tls")
    (dict "name" "CONURE_TLS_MIXED" "value" (toString .Values.tls.mixed))
    (dict "name" "CONURE_HTTPS_ADDR" "value" (printf ":%d" (int .Values.service.httpsPort)))) }}
{{- end }}
{{- with include "conuredb.etcdPort" . }}
  {{- if not ($.Values.config).etcd_addr }}
    {{- $env = append $env (dict "name" "CONURE_ETCD_ADDR" "value" (printf ":%s" .)) }}
  {{- end }}
  {{- if not ($.Values.config).etcd_advertise_url }}
    {{- $url := printf "%s://$(CONURE_NODE_ID).%s:%s" (include "conuredb.etcdScheme" $) $domain . }}
    {{- $env = append $env (dict "name" "CONURE_ETCD_ADVERTISE_URL" "value" $url) }}
  {{- end }}
{{- end }}
{{- if include "conuredb.adminToken" . }}
  {{- /* The second is for conuresh in the pod. */}}
  {{- range list "CONURE_ADMIN_TOKEN_FILE" "CONURE_TOKEN_FILE" }}
    {{- $env = append $env (dict "name" . "value" "/etc/conuredb/admin/token") }}
  {{- end }}
{{- end }}
{{- if and (include "conuredb.generatesToken" .) (not (hasKey (.Values.config | default dict) "local_status")) }}
  {{- $env = append $env (dict "name" "CONURE_LOCAL_STATUS" "value" "true") }}
{{- end }}
{{- if .Values.auth.open }}
  {{- $env = append $env (dict "name" "CONURE_OPEN" "value" "true") }}
  {{- if not (.Values.config).drop_protections }}
    {{- $env = append $env (dict "name" "CONURE_DROP_PROTECTIONS" "value" "login") }}
  {{- end }}
{{- end }}
{{- if hasKey (.Values.config | default dict) "open" }}{{ fail "config.open: the chart sets it; use auth.open" }}{{ end }}
{{- if .Values.auth.rootPasswordSecret }}
  {{- $env = append $env (dict "name" "CONURE_ROOT_PASSWORD_FILE" "value" "/etc/conuredb/root/password") }}
{{- end }}
{{- with (.Values.continuousBackup).location }}
  {{- $env = append $env (dict "name" "CONURE_BACKUP_TO" "value" .) }}
{{- end }}
{{- if (.Values.continuousBackup).restoreIfEmpty }}
  {{- $_ := required "continuousBackup.restoreIfEmpty needs continuousBackup.location" .Values.continuousBackup.location }}
  {{- $env = append $env (dict "name" "CONURE_BACKUP__RESTORE_IF_EMPTY" "value" "true") }}
{{- end }}
{{- if (.Values.encryption).keySecret }}
  {{- $env = append $env (dict "name" "CONURE_ENCRYPTION_KEY_FILE" "value" "/etc/conuredb/encryption/key") }}
{{- end }}
{{- $nodes := include "conuredb.nodes" . | fromYaml }}
{{- $resources := include "conuredb.nodeResources" (dict "resources" $nodes.resources "config" .Values.config) | fromYaml }}
{{- if not ($resources.limits).memory }}
  {{- $request := dict "resourceFieldRef" (dict "resource" "requests.memory" "divisor" "1") }}
  {{- $env = append $env (dict "name" "CONURE_MEMORY_REQUEST_BYTES" "valueFrom" $request) }}
{{- end }}
{{- if .Values.joinExisting }}
  {{- $env = append $env (dict "name" "CONURE_SEEDS" "value" (join "," .Values.joinExisting)) }}
{{- else }}
  {{- /* Only the first three pods are initial members, whatever the replica count, so scaling up changes and restarts no pod. */}}
  {{- $initialMembers := list }}
  {{- range until (min 3 (include "conuredb.nodes" . | fromYaml).replicas | int) }}
    {{- $initialMembers = append $initialMembers (printf "%s-%d.%s:%d" (include "conuredb.fullname" $) . $domain $raft) }}
  {{- end }}
  {{- $env = append $env (dict "name" "CONURE_CLUSTER" "value" (join "," $initialMembers)) }}
{{- end }}
{{- $reserved := list "CONURE_CLUSTER" "CONURE_SEEDS" }}
{{- range $env }}{{ $reserved = append $reserved .name }}{{ end }}
{{- range $key, $value := .Values.config }}
  {{- $settings := dict $key $value }}
  {{- if kindIs "map" $value }}
    {{- $settings = dict }}
    {{- range $inner, $it := $value }}{{ $_ := set $settings (printf "%s.%s" $key $inner) $it }}{{ end }}
  {{- end }}
  {{- range $name, $it := $settings }}
    {{- $variable := printf "CONURE_%s" ($name | replace "." "__" | upper) }}
    {{- if has $variable $reserved }}
      {{- fail (printf "config.%s: the chart sets it; remove it from your values" $name) }}
    {{- end }}
    {{- $text := toJson $it }}
    {{- if kindIs "string" $it }}{{ $text = $it }}{{ else if kindIs "slice" $it }}{{ $text = join "," $it }}{{ end }}
    {{- $env = append $env (dict "name" $variable "value" $text) }}
  {{- end }}
{{- end }}
{{- toYaml $env }}
{{- end }}
