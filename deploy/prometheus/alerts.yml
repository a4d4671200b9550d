# Prometheus alerting rules. Add this file to rule_files of a server that scrapes every node's /metrics as job
# "conuredb".
# tests/cluster/monitoring.rs checks every metric name and label against a running cluster.
groups:
  - name: conuredb
    rules:
      - alert: ConureNodeDown
        expr: up{job="conuredb"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped"
          description: "The node is down or unreachable. The cluster is available while a majority is up: restore this node before another fails."

      - alert: ConureClusterUnavailable
        expr: conuredb_cluster_health == 2
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} reports that puts fail"
          description: "Run conuresh doctor against this node for the cause and the remedy."

      - alert: ConureClusterNotHealthy
        expr: conuredb_cluster_health > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not find its cluster healthy"
          description: "Run conuresh doctor against this node for the problems and their remedies."

      - alert: ConureNoLeader
        expr: conuredb_raft_has_leader == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has no leader"
          description: "No majority is reachable, or elections fail. Writes and linearizable reads fail with 503; /readyz reports the reason."

      - alert: ConureSeveralLeaders
        # Each node of an eventually consistent store leads its own log.
        expr: sum by (job) (conuredb_raft_is_leader unless conuredb_replica_members > 0) > 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "More than one node of {{ $labels.job }} reports that it is the leader"
          description: "Two clusters are scraped as one job, or the scrape timestamps are skewed. One cluster never has two leaders for longer than a lease."

      - alert: ConureLeaderChanges
        expr: increase(conuredb_raft_leader_changes_total[15m]) > 6
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} sees frequent leader changes"
          description: "Likely causes are an overloaded machine, a slow disk or an unreliable network. Check fsync durations and peer round-trip times."

      - alert: ConureProposalsFail
        expr: rate(conuredb_raft_proposals_failed_total[5m]) > 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Writes are failing on {{ $labels.instance }}"
          description: "Proposals are dropped or time out, because the leader is changing or no majority acknowledges them."

      - alert: ConureProposalsPend
        expr: conuredb_raft_proposals_pending > 500
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} writes are pending on {{ $labels.instance }}"
          description: "Clients are writing faster than a majority of the nodes can flush to disk."

      - alert: ConureFsyncSlow
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(conuredb_log_fsync_duration_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Log fsyncs on {{ $labels.instance }} take {{ $value | humanizeDuration }} (p99)"
          description: "Every write waits for an fsync on a majority. Check for competing I/O or a failing disk."

      - alert: ConureCommitSlow
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(conuredb_commit_duration_seconds_bucket[5m]))) > 0.5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Writes on {{ $labels.instance }} take {{ $value | humanizeDuration }} (p99)"
          description: "Measured from proposal to apply. The histograms of fsync, peer round-trip and apply times show which stage is slow."

      - alert: ConureApplySlow
        expr: rate(conuredb_slow_applies_total[10m]) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Applying log entries is slow on {{ $labels.instance }}"
          description: "Batches take 100 ms or longer to apply, because uncached pages are read from a slow disk. Raise storage.cache_bytes."

      - alert: ConureApplyBehind
        expr: conuredb_raft_commit_index - conuredb_raft_applied_index > 5000
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has committed entries that it has not applied"
          description: "Linearizable reads at this node wait until these entries are applied."

      - alert: ConurePeerBehind
        expr: conuredb_peer_lag_entries > 10000
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.peer }} lags by {{ $value }} log entries"
          description: "The peer is down, partitioned or slow. If it lags by more than raft.keep_log_entries, it needs a snapshot."

      - alert: ConurePeerSlow
        expr: histogram_quantile(0.99, sum by (instance, peer, le) (rate(conuredb_peer_round_trip_seconds_bucket[5m]))) > 0.5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.peer }} takes {{ $value | humanizeDuration }} to acknowledge a heartbeat (p99)"
          description: "This exceeds half of the default minimum election timeout, so unnecessary elections are likely."

      - alert: ConureSnapshotsFail
        expr: increase(conuredb_snapshot_send_failures_total[30m]) > 3 or increase(conuredb_snapshot_receive_failures_total[30m]) > 3
        labels: { severity: warning }
        annotations:
          summary: "Snapshot transfers from or to {{ $labels.instance }} are failing"
          description: "The receiving node cannot catch up. Its log gives the reason, most often a full disk."

      - alert: ConureStorageFull
        expr: conuredb_storage_full == 1
        labels: { severity: critical }
        annotations:
          summary: "The disk of {{ $labels.instance }} is full"
          description: "While this node is the leader, puts fail with 507. Delete keys or free disk space; the condition then clears automatically."

      - alert: ConureQuotaNearlyReached
        expr: conuredb_db_live_bytes - conuredb_quota_exempt_bytes > 0.9 * conuredb_quota_bytes and conuredb_quota_bytes > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The store of {{ $labels.instance }} uses over 90% of its quota"
          description: "At the quota, puts fail with 507. Delete keys or raise quota_bytes."

      - alert: ConurePrefixQuotaNearlyReached
        expr: max by (job, prefix, resource) (conuredb_prefix_quota_used / conuredb_prefix_quota_limit) >= 0.9
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The prefix {{ $labels.prefix }} uses 90% of its quota of {{ $labels.resource }}"
          description: "At the quota, writes that grow this prefix fail with 409. Delete keys there, or raise it with conuresh quota set."

      - alert: ConureBackupBehind
        expr: conuredb_backup_state == 4
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot keep its backup current"
          description: "See backup.error in the node's /status, and check the location and its credentials."

      - alert: ConureBackupLocationConflict
        expr: conuredb_backup_state > 4
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "The backup location of {{ $labels.instance }} is refused or shared"
          description: "See backup in the node's /status. Give each cluster its own location, and all of its nodes the key."

      - alert: ConureBackupHasNoSnapshot
        expr: conuredb_backup_state == 3
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has not finished the snapshot of its backup"
          description: "Current writes cannot be restored until it has. Check the bandwidth to the location."

      - alert: ConureBackupNotRunning
        expr: max by (job) (conuredb_backup_state) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "No node of {{ $labels.job }} runs its backup"
          description: "Set backup_to on the leader too, and restart it."

      - alert: ConureBackupNotVerified
        expr: increase(conuredb_backup_verifications_total[1d]) == 0 and conuredb_backup_state == 2
        for: 12h
        labels: { severity: warning }
        annotations:
          summary: "The backup of {{ $labels.instance }} has not been verified for a day"
          description: "Raise backup.verify_bytes_per_second, or lower backup.verify_interval."

      - alert: ConureBackupGap
        expr: increase(conuredb_backup_gaps_total[1h]) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The backup of {{ $labels.instance }} may have a gap"
          description: "Run conure-db backups. Check the bucket's lifecycle rules, or raise backup.max_log_bytes."

      - alert: ConureBackupDeletesFail
        expr: increase(conuredb_backup_failed_deletes_total[2h]) > 0
        for: 3h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot delete old backup objects"
          description: "Allow deletes, or set backup.retention to 0s for a locked bucket."

      - alert: ConureDiskFillsUp
        expr: predict_linear(conuredb_disk_free_bytes[6h], 24 * 3600) < 0 and conuredb_disk_free_bytes < 20 * 1024 * 1024 * 1024
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within a day"
          description: "{{ $value | humanize1024 }}B of free space is predicted. Check the sizes of the database file and the log."

      - alert: ConureDamage
        expr: conuredb_scrub_damaged > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} corrupt locations on disk"
          description: "The log names the page, tree and keys. The node's data is replaced automatically if a quorum of its peers responds. Otherwise stop it, run conure-db check, and let it rejoin with an empty data directory. Check the disk."

      - alert: ConureRequestsFail
        expr: sum by (instance) (rate(conuredb_http_requests_total{status=~"5..",route!="readyz"}[5m])) / sum by (instance) (rate(conuredb_http_requests_total[5m])) > 0.05
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests to {{ $labels.instance }} fail"
          description: "503 and 504 indicate a cluster problem, 507 a full disk, and 500 a corrupt page or a bug."

      - alert: ConureRequestsRefused
        expr: sum by (instance, limit) (rate(conuredb_http_rejected_total[5m])) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is rejecting requests: the {{ $labels.limit }} limit is reached"
          description: "Clients are refused or wait. `conuresh doctor` names the setting and the remedy."

      - alert: ConureWatchersCut
        expr: increase(conuredb_watchers_cut_total[15m]) > 10
        labels: { severity: info }
        annotations:
          summary: "Watchers of {{ $labels.instance }} are too slow"
          description: "Slow watchers are disconnected and resume from history. A client that is disconnected repeatedly should read faster or watch fewer keys."

      - alert: ConureCertificateEnds
        expr: conuredb_tls_renew_by_seconds > 0 and conuredb_tls_renew_by_seconds - time() < 0
        labels: { severity: warning }
        annotations:
          summary: "The certificate of {{ $labels.instance }} is near the end of its lifetime"
          description: "Create a new certificate with `conure-db cert node NAME HOST --force` and put it into tls_dir. The node reloads it without a restart."

      - alert: ConureCertificateRefused
        expr: increase(conuredb_tls_reload_failures_total[5m]) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot reload the certificates in its tls_dir"
          description: "The node keeps using its previous certificates. Its log names the file and the cause."

      - alert: ConureReplicaLags
        expr: conuredb_replica_lag_seconds > 60
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.peer }} is missing writes that {{ $labels.instance }} has had for {{ $value | humanizeDuration }}"
          description: "The peer is down, partitioned or too slow, and its clients read stale values. If it is permanently gone, remove it with POST /members/leave."

      - alert: ConureReplicasDiffer
        expr: increase(conuredb_replica_differences_total[1h]) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} and another member had diverged although they should have been in sync"
          description: "The cause is disk corruption or a bug. Both nodes now have the newer versions; the log names the other member. Run conure-db check on both."

      - alert: ConureTombstonesGrow
        expr: delta(conuredb_replica_tombstones[1h]) > 0 and resets(conuredb_replica_tombstones[1h]) == 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is not purging tombstones"
          description: "A tombstone is purged only when every member has it. conuredb_replica_lag_seconds shows which member is behind."

      - alert: ConureClockOff
        expr: abs(conuredb_replica_clock_offset_ms) > 500
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The clock of {{ $labels.instance }} is {{ $value }} ms from the members' median"
          description: "Conflicts are resolved by timestamp, so a fast clock wins. Synchronize the clocks of all nodes."

      - alert: ConureFilesRunOut
        expr: process_open_fds{job="conuredb"} / process_max_fds{job="conuredb"} > 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is using {{ $value | humanizePercentage }} of its file descriptors"
          description: "Most file descriptors are connections. Raise the limit of the service (LimitNOFILE), or lower limits.max_connections."
