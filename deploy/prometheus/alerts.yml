# Alerts for Prometheus: rule_files of a server that scrapes every node's /metrics as job "conuredb".
# A test holds every name and label against the metrics of a running cluster (tests/cluster/observe.rs).
groups:
  - name: conuredb
    rules:
      - alert: ConureNodeDown
        expr: up{job="conuredb"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is not scraped"
          description: "The node, or the way to it, is gone. The cluster serves while a majority runs: see to it before another goes."

      - alert: ConureNoLeader
        expr: conuredb_raft_has_leader == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} knows no leader"
          description: "No majority is reachable, or elections fail. Writes and linearizable reads are answered with 503; /readyz says why."

      - alert: ConureSeveralLeaders
        # Each node of an eventually consistent store leads its own log.
        expr: sum by (job) (conuredb_raft_is_leader unless conuredb_replica_members > 0) > 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "More than one node of {{ $labels.job }} takes itself for the leader"
          description: "Two clusters are scraped as one job, or clocks of the scrapes differ. One cluster never has two for longer than a lease."

      - alert: ConureLeaderChanges
        expr: increase(conuredb_raft_leader_changes_total[15m]) > 6
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} saw the leader change again and again"
          description: "An overloaded machine, a slow disk or a bad network. Compare the durations of flushes and the round trips of peers."

      - alert: ConureProposalsFail
        expr: rate(conuredb_raft_proposals_failed_total[5m]) > 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Writes fail on {{ $labels.instance }}"
          description: "Proposals come to nothing or get no outcome in time: the leader changes, or no majority acknowledges."

      - alert: ConureProposalsPend
        expr: conuredb_raft_proposals_pending > 500
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} writes wait on {{ $labels.instance }}"
          description: "Clients write faster than a majority's disks flush."

      - alert: ConureFsyncSlow
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(conuredb_log_fsync_duration_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Flushes of the log on {{ $labels.instance }} take {{ $value | humanizeDuration }} (p99)"
          description: "Every write waits for a flush on a majority. Look for other work on the disk, or a failing one."

      - alert: ConureCommitSlow
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(conuredb_commit_duration_seconds_bucket[5m]))) > 0.5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Writes on {{ $labels.instance }} take {{ $value | humanizeDuration }} (p99)"
          description: "From proposal to applied. The flush, the round trip to peers or applying is slow; their histograms tell which."

      - alert: ConureApplySlow
        expr: rate(conuredb_slow_applies_total[10m]) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Applying is slow on {{ $labels.instance }}"
          description: "Batches take 100 ms or longer. Pages that are not in memory are read from a slow disk: raise storage.cache_bytes."

      - alert: ConureApplyBehind
        expr: conuredb_raft_commit_index - conuredb_raft_applied_index > 5000
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has committed entries that it has not applied"
          description: "Linearizable reads at this node wait for them."

      - alert: ConurePeerBehind
        expr: conuredb_peer_lag_entries > 10000
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.peer }} lacks {{ $value }} entries"
          description: "It is down, cut off or slow. Beyond raft.keep_log_entries it needs a snapshot."

      - alert: ConurePeerSlow
        expr: histogram_quantile(0.99, sum by (instance, peer, le) (rate(conuredb_peer_round_trip_seconds_bucket[5m]))) > 0.15
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.peer }} takes {{ $value | humanizeDuration }} to answer a heartbeat (p99)"
          description: "Half of the least election timeout: elections are near."

      - alert: ConureSnapshotsFail
        expr: increase(conuredb_snapshot_send_failures_total[30m]) > 3 or increase(conuredb_snapshot_receive_failures_total[30m]) > 3
        labels: { severity: warning }
        annotations:
          summary: "Snapshots from or to {{ $labels.instance }} do not arrive"
          description: "A node that needs one does not catch up. Its log says why: most often its disk is full."

      - alert: ConureStorageFull
        expr: conuredb_storage_full == 1
        labels: { severity: critical }
        annotations:
          summary: "The disk of {{ $labels.instance }} is full"
          description: "While it leads, puts are refused with 507. Delete keys or free space; it clears by itself."

      - alert: ConureDiskFillsUp
        expr: predict_linear(conuredb_disk_free_bytes[6h], 24 * 3600) < 0 and conuredb_disk_free_bytes < 20 * 1024 * 1024 * 1024
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within a day"
          description: "{{ $value | humanize1024 }}B would be left. Compare the sizes of database and log."

      - alert: ConureDamage
        expr: conuredb_scrub_damaged > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} damaged places on disk"
          description: "The log names page, tree and keys. Its peers replace the node when a quorum of them answers; else stop it, run conure-db check, give it an empty data directory and let it rejoin. Look at the disk."

      - alert: ConureRequestsFail
        expr: sum by (instance) (rate(conuredb_http_requests_total{status=~"5..",route!="readyz"}[5m])) / sum by (instance) (rate(conuredb_http_requests_total[5m])) > 0.05
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests to {{ $labels.instance }} fail"
          description: "503 and 504 come from the cluster, 507 from a full disk, 500 from a damaged page or a defect."

      - alert: ConureRequestsRefused
        expr: sum by (instance, limit) (rate(conuredb_http_rejected_total[5m])) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} refuses requests: the limit of {{ $labels.limit }} is reached"
          description: "Clients get 429. Spread them over the nodes, or raise the limit."

      - alert: ConureWatchersCut
        expr: increase(conuredb_watchers_cut_total[15m]) > 10
        labels: { severity: info }
        annotations:
          summary: "Watchers of {{ $labels.instance }} are too slow"
          description: "They are cut and resume from history. A client that does so again and again should read faster or watch less."

      - alert: ConureCertificateEnds
        expr: conuredb_tls_expires_seconds > 0 and conuredb_tls_expires_seconds - time() < 30 * 86400
        labels: { severity: warning }
        annotations:
          summary: "The certificate of {{ $labels.instance }} ends within 30 days"
          description: "Put a new one into its tls_dir: the node takes it without a restart. `conure-db cert node NAME HOST --force` makes one."

      - alert: ConureCertificateRefused
        expr: increase(conuredb_tls_reload_failures_total[5m]) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot use the certificates in its tls_dir"
          description: "It goes on with those from before. Its log names the file and the cause."

      - alert: ConureReplicaLags
        expr: conuredb_replica_lag_seconds > 60
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.peer }} lacks what {{ $labels.instance }} has had for {{ $value | humanizeDuration }}"
          description: "It is down, cut off or too slow, and its clients read old values. If it is gone for good: POST /members/leave."

      - alert: ConureReplicasDiffer
        expr: increase(conuredb_replica_differences_total[1h]) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} and another member had other data where they must not"
          description: "A damaged disk or a defect. Both have the greater versions now; the log names the member. Run conure-db check on both."

      - alert: ConureTombstonesGrow
        expr: delta(conuredb_replica_tombstones[1h]) > 0 and resets(conuredb_replica_tombstones[1h]) == 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} forgets no deletions"
          description: "They wait until every member has them. conuredb_replica_lag_seconds names the member that does not."

      - alert: ConureClockOff
        expr: abs(conuredb_replica_clock_offset_ms) > 500
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The clock of {{ $labels.instance }} is {{ $value }} ms from the members' median"
          description: "The later clock wins conflicts. Synchronize the clocks of all nodes."

      - alert: ConureFilesRunOut
        expr: process_open_fds{job="conuredb"} / process_max_fds{job="conuredb"} > 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of its files open"
          description: "Most are connections. Raise the limit of the service (LimitNOFILE), or lower limits.max_connections."
