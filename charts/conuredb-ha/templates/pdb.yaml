{{- if .Values.pdb.enabled }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "conuredb.fullname" . }}
  labels: {{ include "conuredb.labels" . | nindent 4 }}
spec:
  # Pods that are not ready count as disrupted: a drain must not evict a second pod during an election.
  maxUnavailable: 1
  selector:
    matchLabels: {{ include "conuredb.nodeSelector" . | nindent 6 }}
{{- end }}
