{{- /* The original ConureDB's chart has these values under `single.*`. */}}
{{- define "conuredb.nodes" -}}
{{- $plain := dict "replicas" 1 "pvc" (deepCopy .Values.pvc) "resources" (deepCopy .Values.resources) }}
{{- mergeOverwrite $plain (.Values.single | default dict) | toYaml }}
{{- end }}
