# `helm test`: writes and reads through the Service, and counts the voters.
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "conuredb.fullname" . }}-test
  labels: {{ include "conuredb.toolLabels" . | nindent 4 }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  {{- include "conuredb.podSecurity" . | nindent 2 }}
  restartPolicy: Never
  containers:
    - name: test
      {{- include "conuredb.tool" . | nindent 6 }}
      command: [sh, -euc]
      args:
        - |
          {{- include "conuredb.checkLogin" . | nindent 10 }}
          check_login
          key=helm-test/$(hostname)
          conuresh put --ttl 1m "$key" 'written by helm test'
          test "$(conuresh get "$key")" = 'written by helm test'
          conuresh delete "$key"
          conuresh -o plain members
          test "$(conuresh -o plain members | grep -cw voter)" = {{ (include "conuredb.nodes" . | fromYaml).replicas }}
      {{- with include "conuredb.toolMounts" . }}
      volumeMounts: {{ . | nindent 8 }}
      {{- end }}
  {{- with include "conuredb.toolVolumes" . }}
  volumes: {{ . | nindent 4 }}
  {{- end }}
