{{- include "conuredb.checkVolumes" . }}
{{- include "conuredb.checkAuth" . }}
{{- $nodes := include "conuredb.nodes" . | fromYaml }}
{{- $tls := include "conuredb.tlsSecret" . }}
{{- $scheme := include "conuredb.scheme" . }}
{{- $probe := dict "port" $scheme "scheme" (upper $scheme) }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "conuredb.fullname" . }}
  labels: {{ include "conuredb.labels" . | nindent 4 }}
spec:
  serviceName: {{ include "conuredb.peers" . }}
  replicas: {{ $nodes.replicas }}
  # A node is not ready without a quorum, so the pods of a stopped cluster must start in parallel.
  podManagementPolicy: Parallel
  # Keep the volumes: scaling to 0 pauses the cluster, and a returning member reuses its data.
  persistentVolumeClaimRetentionPolicy: { whenDeleted: Retain, whenScaled: Retain }
  selector:
    matchLabels: {{ include "conuredb.nodeSelector" . | nindent 6 }}
  template:
    metadata:
      labels: {{ include "conuredb.nodeSelector" . | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations: {{ toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "conuredb.podSecurity" . | nindent 6 }}
      # Covers preStop (5 s), the drain (8 s), the requests in flight (10 s) and a checkpoint.
      terminationGracePeriodSeconds: 60
      {{- with .Values.affinity }}
      affinity: {{ toYaml . | nindent 8 }}
      {{- end }}
      {{- if ne .Values.spread "none" }}
      topologySpreadConstraints:
        {{- range list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
        - topologyKey: {{ . }}
          maxSkew: 1
          whenUnsatisfiable: {{ ternary "DoNotSchedule" "ScheduleAnyway" (eq $.Values.spread "hard") }}
          labelSelector:
            matchLabels: {{ include "conuredb.nodeSelector" $ | nindent 14 }}
        {{- end }}
      {{- end }}
      containers:
        - name: conuredb
          {{- include "conuredb.container" . | nindent 10 }}
          env: {{ include "conuredb.settings" . | nindent 12 }}
          ports:
            {{- if eq $scheme "http" }}
            - { name: http, containerPort: {{ .Values.service.httpPort }} }
            {{- end }}
            {{- if $tls }}
            - { name: https, containerPort: {{ .Values.service.httpsPort }} }
            {{- end }}
            {{- with include "conuredb.etcdPort" . }}
            - { name: etcd, containerPort: {{ . }} }
            {{- end }}
            - { name: raft, containerPort: {{ .Values.service.raftPort }} }
          resources: {{ include "conuredb.nodeResources" (dict "resources" $nodes.resources "config" .Values.config) | nindent 12 }}
          # A node divides its memory when it starts.
          resizePolicy:
            - { resourceName: memory, restartPolicy: RestartContainer }
          lifecycle:
            preStop:
              # Wait until the pod is removed from the Service. After SIGTERM, the node closes the open connections one by one.
              exec: { command: [sleep, "5"] }
          # Allows ten minutes for log replay.
          startupProbe:
            httpGet: {{ merge (dict "path" "/livez") $probe | toJson }}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 300
          # Not /readyz: a restart does not help a node without a quorum.
          livenessProbe:
            httpGet: {{ merge (dict "path" "/livez") $probe | toJson }}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # The threshold tolerates an election, and still takes a member that drains out of the Service before its removal.
          readinessProbe:
            httpGet: {{ merge (dict "path" "/readyz") $probe | toJson }}
            periodSeconds: 1
            timeoutSeconds: 2
            failureThreshold: 4
          {{- with (.Values.continuousBackup).credentialsSecret }}
          envFrom:
            - secretRef: { name: {{ . }} }
          {{- end }}
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: cluster-secret, mountPath: /etc/conuredb/cluster, readOnly: true }
            {{- if $tls }}
            - { name: tls, mountPath: /etc/conuredb/tls, readOnly: true }
            {{- end }}
            {{- if include "conuredb.adminToken" . }}
            - { name: admin, mountPath: /etc/conuredb/admin, readOnly: true }
            {{- end }}
            {{- if .Values.auth.rootPasswordSecret }}
            - { name: root, mountPath: /etc/conuredb/root, readOnly: true }
            {{- end }}
            {{- if (.Values.encryption).keySecret }}
            - { name: encryption, mountPath: /etc/conuredb/encryption, readOnly: true }
            {{- end }}
      volumes:
        - name: cluster-secret
          secret: { secretName: {{ include "conuredb.clusterSecret" . }}, defaultMode: 0440 }
        {{- if $tls }}
        - name: tls
          secret: { secretName: {{ $tls }}, defaultMode: 0440 }
        {{- end }}
        {{- with include "conuredb.adminToken" . }}
        - name: admin
          secret: { secretName: {{ . }}, defaultMode: 0440 }
        {{- end }}
        {{- with .Values.auth.rootPasswordSecret }}
        - name: root
          secret: { secretName: {{ quote . }}, defaultMode: 0440, items: [{ key: {{ include "conuredb.rootPasswordKey" $ }}, path: password }] }
        {{- end }}
        {{- with (.Values.encryption).keySecret }}
        - name: encryption
          secret: { secretName: {{ . }}, defaultMode: 0440 }
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $nodes.pvc.storageClassName }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests: { storage: {{ $nodes.pvc.size }} }
