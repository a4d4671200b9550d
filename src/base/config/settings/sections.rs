//! The settings that belong to a section, such as `limits`.

use std::time::Duration;

use super::{CENTURY, GIB, HOUR, KIB, MIB, MILLI, MINUTE, SECOND, Setting};
use crate::config::value::{self, Yaml};
use crate::config::{elections, paths};
use crate::types::MAX_TXN_OPS;

/// The hard limit of the HTTP server (actix-http) on the request line plus headers, regardless of the setting.
const MAX_HEADER_BYTES: usize = 128 << 10;

/// Declares a setting whose text stays in the file: see `config::tls`.
const fn pem(key: &'static str) -> Setting {
    Setting {
        key,
        expected: "PEM text, as `conure-db init` writes it",
        set: |_, raw| value::secret(raw).map(drop),
        show: |_| None,
    }
}

pub(crate) static SETTINGS: &[Setting] = &[
    pem("tls.ca"),
    pem("tls.certificate"),
    pem("tls.key"),
    pem("tls.crl"),
    setting!(
        "limits.max_value_bytes",
        limits.max_value_bytes,
        |raw| value::size(raw, KIB..=64 * MIB),
        "a size from 1KiB to 64MiB, such as 8MiB"
    ),
    setting!(
        "limits.max_inflight_writes",
        limits.max_inflight_writes,
        |raw| value::size(raw, 1..=MIB),
        "a positive integer, such as 1024"
    ),
    setting!(
        "limits.max_inflight_reads",
        limits.max_inflight_reads,
        |raw| value::size(raw, 1..=MIB),
        "a positive integer, such as 4096"
    ),
    setting!(
        "limits.max_connections",
        limits.max_connections,
        |raw| value::size(raw, 1..=MIB),
        "a positive integer, such as 10000"
    ),
    // The longest key, percent-encoded, makes a request line of 12 KiB.
    setting_with_warnings!(
        "limits.max_header_bytes",
        limits.max_header_bytes,
        |raw, warnings| value::clamped_size(raw, 16 * KIB..=MIB, MAX_HEADER_BYTES, warnings),
        "a size from 16KiB to 128KiB, such as 32KiB"
    ),
    setting!(
        "limits.max_scan_results",
        limits.max_scan_results,
        |raw| value::size(raw, 1..=MIB),
        "a positive integer, such as 10000"
    ),
    setting!(
        "limits.max_pinned_scans",
        limits.max_pinned_scans,
        |raw| value::size(raw, 1..=MIB),
        "a positive integer, such as 64"
    ),
    setting!(
        "limits.max_txn_ops",
        limits.max_txn_ops,
        |raw| value::size(raw, 1..=MAX_TXN_OPS as u64),
        "a number from 1 to 1024, such as 128"
    ),
    setting!(
        "limits.max_txn_bytes",
        limits.max_txn_bytes,
        |raw| value::size(raw, KIB..=64 * MIB),
        "a size from 1KiB to 64MiB, such as 4MiB"
    ),
    setting!(
        "limits.max_watchers",
        limits.max_watchers,
        |raw| value::size(raw, 1..=GIB),
        "a positive integer, such as 4096"
    ),
    setting!(
        "timeouts.write",
        timeouts.write,
        |raw| value::duration(raw, MILLI..=HOUR),
        "a duration, such as 5s"
    ),
    setting!(
        "timeouts.request",
        timeouts.request,
        |raw| value::duration(raw, MILLI..=HOUR),
        "a duration, such as 30s"
    ),
    setting!(
        "timeouts.shutdown",
        timeouts.shutdown,
        |raw| value::duration(raw, Duration::ZERO..=HOUR),
        "a duration, such as 10s"
    ),
    setting!(
        "timeouts.drain",
        timeouts.drain,
        |raw| value::duration(raw, Duration::ZERO..=HOUR),
        "a duration, such as 8s"
    ),
    setting!(
        "raft.heartbeat_interval",
        raft.heartbeat_interval,
        |raw| value::duration(raw, MILLI..=MINUTE),
        "a duration, such as 100ms"
    ),
    setting!(
        "raft.election_timeout_min",
        raft.election_timeout_min,
        |raw| value::duration(raw, MILLI..=elections::LONGEST),
        "a duration, such as 1s"
    ),
    setting!(
        "raft.election_timeout_max",
        raft.election_timeout_max,
        |raw| value::duration(raw, MILLI..=elections::LONGEST),
        "a duration, such as 2s"
    ),
    setting!(
        "raft.checkpoint_log_bytes",
        raft.checkpoint_log_bytes,
        |raw| value::size_or_zero(raw, MIB..=64 * GIB),
        "a size of at least 1MiB, such as 64MiB, or 0 to adapt to the load"
    ),
    setting!(
        "raft.keep_log_entries",
        raft.keep_log_entries,
        |raw| value::size(raw, 0..=GIB),
        "a number, such as 10000"
    ),
    setting!(
        "raft.snapshot_bytes_per_second",
        raft.snapshot_bytes_per_second,
        |raw| value::size(raw, 0..=64 * GIB),
        "a size, such as 64MiB, or 0 for no limit"
    ),
    setting!(
        "raft.lease_clock_drift",
        raft.lease_clock_drift,
        |raw| value::duration(raw, Duration::ZERO..=MINUTE),
        "a duration, such as 50ms, or 0s to disable lease reads"
    ),
    setting!(
        "storage.cache_bytes",
        storage.cache_bytes,
        |raw| value::size_or_zero(raw, MIB..=1024 * GIB),
        "a size of at least 1MiB, such as 256MiB, or 0 for a quarter of the memory"
    ),
    setting!("storage.compression", compression, value::compression, "value, dictionary or off"),
    setting!(
        "storage.log_segment_bytes",
        storage.log_segment_bytes,
        |raw| value::size(raw, MIB..=GIB),
        "a size from 1MiB to 1GiB, such as 16MiB"
    ),
    Setting {
        key: "storage.log_dir",
        expected: "a directory, such as /mnt/log/conuredb",
        set: |config, raw| {
            config.storage.log_dir = Some(paths::directory(value::literal(raw)?)?);
            Ok(())
        },
        show: |config| config.storage.log_dir.as_ref().map(Yaml::yaml),
    },
    setting!(
        "storage.scrub_bytes_per_second",
        storage.scrub_bytes_per_second,
        |raw| value::size(raw, 0..=GIB),
        "a size up to 1GiB, such as 4MiB, or 0 to disable the scrub"
    ),
    setting!(
        "storage.history_max_changes",
        storage.history_max_changes,
        |raw| value::size(raw, 1..=GIB),
        "a positive integer, such as 65536"
    ),
    setting!(
        "storage.history_max_bytes",
        storage.history_max_bytes,
        |raw| value::size(raw, KIB..=1024 * GIB),
        "a size of at least 1KiB, such as 64MiB"
    ),
    setting_with_warnings!(
        "storage.history_max_age",
        storage.history_max_age,
        |raw, warnings| value::age(raw, SECOND..=CENTURY, warnings),
        "a duration of at least 1s, such as 24h, or 0s for no limit"
    ),
    setting!(
        "membership.remove_dead_after",
        membership.remove_dead_after,
        |raw| value::duration(raw, Duration::ZERO..=720 * HOUR),
        "a duration of at least 10s, such as 24h, or 0s to disable removal"
    ),
    setting!("membership.odd_voters", membership.odd_voters, value::boolean, "true or false"),
    setting!(
        "membership.replace_damaged",
        membership.replace_damaged,
        value::boolean,
        "true or false"
    ),
    setting!("membership.rejoin", membership.rejoin, value::boolean, "true or false"),
    setting!(
        "membership.listen_time",
        membership.listen_time,
        |raw| value::duration(raw, Duration::ZERO..=HOUR),
        "a duration such as 2s, or 0s to create a store at once"
    ),
    setting!(
        "backup.interval",
        backup.interval,
        |raw| value::duration(raw, MILLI..=HOUR),
        "a duration from 1ms to 1h, such as 500ms"
    ),
    setting!(
        "backup.retention",
        backup.retention,
        |raw| value::duration(raw, Duration::ZERO..=Duration::ZERO)
            .or_else(|_| value::duration(raw, SECOND..=CENTURY)),
        "a duration of at least 1s, such as 7d, or 0s to delete nothing"
    ),
    setting!(
        "backup.snapshot_interval",
        backup.snapshot_interval,
        |raw| value::duration(raw, SECOND..=CENTURY),
        "a duration of at least 1s, such as 24h"
    ),
    setting!(
        "backup.verify_interval",
        backup.verify_interval,
        |raw| value::duration(raw, SECOND..=CENTURY),
        "a duration of at least 1s, such as 6h"
    ),
    setting!(
        "backup.verify_bytes_per_second",
        backup.verify_bytes_per_second,
        |raw| value::size(raw, MIB / 16..=GIB),
        "a size from 64KiB to 1GiB, such as 8MiB"
    ),
    setting!(
        "backup.max_log_bytes",
        backup.max_log_bytes,
        |raw| value::size(raw, MIB..=1024 * GIB),
        "a size of at least 1MiB, such as 1GiB"
    ),
    setting!("backup.restore_if_empty", backup.restore_if_empty, value::boolean, "true or false"),
];
