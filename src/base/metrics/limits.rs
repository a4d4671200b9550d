//! Limits that were reached. One call, [`Metrics::limit_reached`], counts the event, logs it at a bounded rate, and
//! adds it to the node's health report. docs/METRICS.md lists the limits.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::Metrics;
use crate::sync::Mutex;

/// The minimum time between two log lines about one limit.
const LOG_INTERVAL: Duration = Duration::from_mins(1);

/// The time for which a limit that shuts clients out counts as still reached.
const BLOCKING_PERIOD: Duration = Duration::from_mins(1);

/// The time for which the health report lists a limit.
const REPORT_PERIOD: Duration = Duration::from_mins(10);

/// The number of users that the report of a limit names.
const MAX_NAMED_USERS: usize = 8;

/// The wait for memory from which a request counts as starved.
const STARVATION_TIME: Duration = Duration::from_secs(3);

/// Declares the limits, each with its metric label, a description that names its setting, and a remedy.
macro_rules! limits {
    ($($name:ident($label:literal, $description:literal, $remedy:literal),)*) => {
        /// A limit that refuses, delays or disconnects a client or a peer.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
        pub enum Limit {
            $(#[error($description)] $name,)*
        }

        impl Limit {
            pub(super) const ALL: &[Limit] = &[$(Limit::$name,)*];

            pub fn label(self) -> &'static str {
                match self { $(Limit::$name => $label,)* }
            }

            fn remedy(self) -> &'static str {
                match self { $(Limit::$name => $remedy,)* }
            }
        }
    };
}

limits! {
    Connections("connections", "client connections (limits.max_connections)",
        "New clients wait or are refused. Raise `limits.max_connections`, or spread the clients over the members."),
    OpenFiles("open_files", "client connections (the open file limit, which caps limits.max_connections)",
        "New clients wait or are refused. Raise the open file limit (LimitNOFILE= in systemd, ulimit -Hn)."),
    MonitoringConnections("monitoring_connections", "connections to --listen-metrics-urls",
        "Find the client that keeps its connections open."),
    ClientMemory("client_memory", "memory for connections, streams and watches",
        "New clients wait or are refused, and so are new watches. Give the node more memory, or spread the clients over the members."),
    IdleConnections("idle_connections", "idle connections",
        "Those that were idle longest are closed for new clients. Use smaller connection pools, or give the node more memory."),
    LoweredMemory("lowered_memory", "planned memory (the limit of the process was lowered)",
        "The node plans for more memory than it now has, so the kernel may kill it under load. Restart the node, so that it plans for the new limit."),
    MemoryWait("memory_wait", "the time for which requests wait for memory",
        "Large requests are starved. Find the heaviest client with `conuresh top --by client`, or give the node more memory."),
    SlowClients("slow_clients", "memory for the requests and responses of slow clients",
        "The slow ones fail while others wait. Give the node more memory, or send fewer large values over slow links at once."),
    PeerConnections("peer_connections", "connections to the peer port",
        "Only members should connect to that port."),
    Streams("streams", "streams of one gRPC connection",
        "Further calls wait in the client. Let it share streams, or open more connections."),
    Watchers("watchers", "watches and lock waiters (limits.max_watchers)",
        "Raise `limits.max_watchers`, or spread the clients over the members."),
    WatchQueue("watch_queue", "unsent events of a watch",
        "The watch resumes from the history. If this lasts, let its client read faster or watch fewer keys."),
    Writes("writes", "concurrent writes (limits.max_inflight_writes), or on the time that they may wait",
        "Find the heaviest client with `conuresh top --by user`, and slow it down. For many small writes, raise `limits.max_inflight_writes`."),
    Reads("reads", "concurrent reads (limits.max_inflight_reads)",
        "Raise `limits.max_inflight_reads`, or spread the clients over the members."),
    Calls("calls", "queued calls of the etcd API",
        "Send fewer at once, or raise `limits.max_connections`, with which this limit grows."),
    Admin("admin", "concurrent changes of the cluster", "Send them one at a time."),
    Backups("backups", "concurrent backups", "Take them one at a time, or from different members."),
    Logins("sign_ins", "waiting or failed logins",
        "Let clients reuse their tokens. The audit log shows who fails to log in."),
    Rate("rate", "requests of a user per second", "Slow the client down, or raise the rate of its user."),
    PinnedScans("pinned_scans", "revisions kept for paginated scans (limits.max_pinned_scans)",
        "If scans fail with `revision_trimmed`, raise `limits.max_pinned_scans`."),
    BodyBytes("body_bytes", "memory for requests, responses and events",
        "Large ones wait. Send fewer at once, or give the node more memory."),
    RequestSize("request_size", "the size of a request",
        "Raise `limits.max_value_bytes` or `limits.max_txn_bytes` (`--max-request-bytes` in etcd mode)."),
    KeySize("key_size", "the length of a key", "Use keys of up to 4,096 bytes."),
    HeaderSize("header_size", "the size of request headers (limits.max_header_bytes)",
        "Raise `limits.max_header_bytes`."),
    ResponseSize("response_size", "the size of a response", "Read in pages, or give the node more memory."),
    TxnOps("txn_ops", "operations in a transaction",
        "Raise `limits.max_txn_ops` (`--max-txn-ops` in etcd mode), or split the transaction."),
    Leases("leases", "leases", "Find the client that grants leases without revoking them."),
    UserShare("user_share", "one user's share of the leases, or of the watches and streams",
        "The rest is kept for other users. Find the client that opens them without closing them."),
    LeaseKeys("lease_keys", "keys of one lease", "Spread the keys over several leases."),
    Accounts("accounts", "users, roles, permissions or tokens", "Remove those that are no longer needed."),
}

impl Limit {
    /// Returns whether a retry does not help: the limit shuts clients out until others leave, or until an operator acts.
    fn is_blocking(self) -> bool {
        matches!(
            self,
            Limit::ClientMemory
                | Limit::Connections
                | Limit::OpenFiles
                | Limit::MonitoringConnections
                | Limit::Watchers
                | Limit::Leases
                | Limit::LoweredMemory
                | Limit::MemoryWait
        )
    }
}

/// A limit in a member's report. It carries its texts, because the reader's release may not know the limit.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ReachedLimit {
    pub description: String,
    pub remedy: String,
    pub seconds_ago: u64,
    pub is_blocking: bool,
}

/// The last occurrence of each limit.
#[derive(Default)]
pub(super) struct LimitEvents(Mutex<BTreeMap<Limit, Occurrence>>);

struct Occurrence {
    at: Instant,
    next_log_line: Instant,
    /// The users who have last reached it, and when; the most recent last.
    users: Vec<(Box<str>, Instant)>,
}

impl Occurrence {
    fn record_user(&mut self, user: &str) {
        let known = self.users.iter().position(|(name, _)| **name == *user);
        let name = known.map_or_else(|| user.into(), |position| self.users.remove(position).0);
        self.users.push((name, self.at));
        self.users.drain(..self.users.len().saturating_sub(MAX_NAMED_USERS));
    }

    /// Describes the limit, with the users who have reached it recently.
    fn describe(&self, limit: Limit, now: Instant) -> String {
        let recent = self.users.iter().rev().filter(|(_, at)| now - *at < REPORT_PERIOD);
        match &Vec::from_iter(recent.map(|(name, _)| &**name))[..] {
            [] => limit.to_string(),
            [name] => format!("{limit} (user {name})"),
            names => format!("{limit} (users {})", names.join(", ")),
        }
    }
}

impl LimitEvents {
    /// Records an occurrence, and returns its description if that is to be logged.
    fn record(&self, limit: Limit, user: Option<&str>, now: Instant) -> Option<String> {
        let mut events = self.0.lock();
        let first = || Occurrence { at: now, next_log_line: now, users: Vec::new() };
        let last = events.entry(limit).or_insert_with(first);
        last.at = now;
        user.inspect(|user| last.record_user(user));
        (now >= last.next_log_line).then(|| {
            last.next_log_line = now + LOG_INTERVAL;
            last.describe(limit, now)
        })
    }
}

impl Metrics {
    /// Reports that a limit is reached now, by the runtime's clock.
    pub fn limit_reached(&self, limit: Limit) {
        self.limit_reached_at(limit, None, tokio::time::Instant::now().into_std());
    }

    /// Works like [`Metrics::limit_reached`] for a limit of each user. The log and the health report name the user.
    pub fn limit_reached_by(&self, limit: Limit, user: &str) {
        self.limit_reached_at(limit, Some(user), tokio::time::Instant::now().into_std());
    }

    /// Waits for `work`, and reports `limit` after each `interval` that it takes.
    pub async fn reporting<T>(
        &self,
        limit: Limit,
        interval: Duration,
        work: impl Future<Output = T>,
    ) -> T {
        let mut work = pin!(work);
        loop {
            match tokio::time::timeout(interval, &mut work).await {
                Ok(result) => return result,
                Err(_) => self.limit_reached(limit),
            }
        }
    }

    /// Waits for memory, and reports a wait that starves its request.
    pub async fn waiting_for_memory<T>(&self, taking: impl Future<Output = T>) -> T {
        self.reporting(Limit::MemoryWait, STARVATION_TIME, taking).await
    }

    fn limit_reached_at(&self, limit: Limit, user: Option<&str>, now: Instant) {
        self.observe_rejected(limit.label());
        if let Some(description) = self.limit_events.record(limit, user, now) {
            log::warn!(target: "conuredb::limits", "reached the limit on {description}. {}", limit.remedy());
        }
    }

    /// Returns the limits that were reached recently.
    pub fn reached_limits(&self, now: Instant) -> Vec<ReachedLimit> {
        let events = self.limit_events.0.lock();
        let ages = events
            .iter()
            .map(|(limit, last)| (limit, last, now.saturating_duration_since(last.at)));
        ages.filter(|(.., age)| *age < REPORT_PERIOD)
            .map(|(limit, last, age)| ReachedLimit {
                description: last.describe(*limit, now),
                remedy: limit.remedy().to_owned(),
                seconds_ago: age.as_secs(),
                is_blocking: limit.is_blocking() && age < BLOCKING_PERIOD,
            })
            .collect()
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "any instant serves as the origin")]
mod tests {
    use super::*;

    #[test]
    fn each_limit_is_logged_once_per_interval() {
        let (events, now) = (LimitEvents::default(), Instant::now());
        let logged = [Limit::Reads, Limit::Reads, Limit::Writes]
            .map(|limit| events.record(limit, None, now).is_some());
        assert_eq!(logged, [true, false, true]);
        assert!(events.record(Limit::Reads, None, now + LOG_INTERVAL).is_some());
    }

    #[test]
    fn reported_limit_stops_blocking_and_then_disappears() {
        let (metrics, now) = (Metrics::new("test"), Instant::now());
        let blocking =
            |at| Vec::from_iter(metrics.reached_limits(at).iter().map(|it| it.is_blocking));
        metrics.limit_reached_at(Limit::Watchers, None, now);
        metrics.limit_reached_at(Limit::Writes, None, now);
        assert_eq!(blocking(now), [true, false]);
        assert_eq!(blocking(now + BLOCKING_PERIOD), [false, false]);
        assert!(blocking(now + REPORT_PERIOD).is_empty());
    }

    #[test]
    fn report_names_the_users_who_reached_a_limit_recently() {
        let (metrics, now) = (Metrics::new("test"), Instant::now());
        for (user, at) in [("ada", now), ("bob", now), ("ada", now + REPORT_PERIOD / 2)] {
            metrics.limit_reached_at(Limit::Rate, Some(user), at);
        }
        let description = |at| metrics.reached_limits(at).remove(0).description;
        assert!(description(now + REPORT_PERIOD / 2).ends_with("per second (users ada, bob)"));
        assert!(description(now + REPORT_PERIOD).ends_with("per second (user ada)"));
    }

    #[test]
    fn every_limit_is_documented() {
        let page = include_str!("../../../docs/METRICS.md");
        for label in Limit::ALL.iter().map(|limit| limit.label()) {
            assert!(page.contains(&format!("`{label}`")), "{label}");
        }
    }
}
