{{/* A StatefulSet's volume claim templates are immutable, so a change is rejected here, with instructions. */}}

{{- define "conuredb.bytes" -}}
{{- $powers := dict "M" 1000000 "G" 1000000000 "T" 1000000000000 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 -}}
{{- mul (regexFind "^[0-9]+" .) (get $powers (regexFind "[A-Za-z]+$" .)) }}
{{- end }}

{{- define "conuredb.checkVolumes" -}}
{{- $name := include "conuredb.fullname" . }}
{{- $nodes := include "conuredb.nodes" . | fromYaml }}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- range dig "spec" "volumeClaimTemplates" list $running }}
  {{- $has := .spec.resources.requests.storage }}
  {{- $wants := $nodes.pvc.size }}
  {{- $change := sub (include "conuredb.bytes" $wants) (include "conuredb.bytes" $has) }}
  {{- if lt $change 0 }}
    {{- fail (printf "\n\nThe volume size is %s, and volumes cannot be shrunk: keep the size at %s.\n" $has $has) }}
  {{- else if gt $change 0 }}
    {{- $patch := printf `{"spec":{"resources":{"requests":{"storage":"%s"}}}}` $wants }}
    {{- $lines := list (printf "\n\nThe volume size is %s. Expand the volumes, delete the StatefulSet without its pods, and upgrade again:\n" $has) }}
    {{- range until (int $nodes.replicas) }}
      {{- $lines = append $lines (printf "  kubectl -n %s patch pvc data-%s-%d -p '%s'" $.Release.Namespace $name . $patch) }}
    {{- end }}
    {{- $lines = append $lines (printf "  kubectl -n %s delete statefulset %s --cascade=orphan" $.Release.Namespace $name) }}
    {{- fail (printf "%s\n  helm upgrade …\n\nThe pods keep running during these steps.\n" (join "\n" $lines)) }}
  {{- end }}
  {{- if ne (.spec.storageClassName | default "") ($nodes.pvc.storageClassName | default "") }}
    {{- fail (printf "\n\nThe volumes have the storage class %q, which cannot be changed: keep it, or back up and restore into a new release.\n" (.spec.storageClassName | default "")) }}
  {{- end }}
{{- end }}
{{- end }}
