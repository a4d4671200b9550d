//! Samples of all members, and the statistics between two samples.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use bytesize::ByteSize;
use futures_util::future::{join_all, maybe_done};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::requests::DataRequest;
use crate::client::{Client, ClientError, Member, Members, Observation, Samples};
use crate::shell::membership;
use crate::shell::output::for_terminal_or_script;
use crate::shell::print::DISK_FULL;

const REQUESTS: &str = "conuredb_http_requests_total";
const LATENCY: &str = "conuredb_http_request_duration_seconds_bucket";

const REPLICA_LAG: &str = "conuredb_replica_lag_seconds";
const STORAGE_FULL: &str = "conuredb_storage_full";
const PEER_STORAGE_FULL: &str = "conuredb_peer_storage_full";

/// The note on a metaStore node without `--http-addr`, which has no status to show.
const KEY_API_ONLY: &str = "key API only";

/// A sample: the response of each member, in membership order.
pub(crate) struct ClusterSample {
    members: Vec<(Member, Result<Observation, String>)>,
}

/// A member as `top` shows it. Unknown values are `None`.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Row {
    pub node: String,
    pub http: String,
    /// The reason why the member did not respond, if it did not.
    pub error: Option<String>,
    pub role: String,
    pub term: u64,
    /// Number of entries by which the member lags, according to the leader.
    pub lag: Option<u64>,
    /// The longest lag of a replica, according to the others.
    pub lag_seconds: Option<u64>,
    pub applied_index: u64,
    pub revision: u64,
    pub reads_per_second: Option<f64>,
    pub writes_per_second: Option<f64>,
    pub p50: Option<Duration>,
    pub p99: Option<Duration>,
    /// Combined size of the database file and the log.
    pub disk_bytes: u64,
    /// Whether its disk is full, according to itself or the leader.
    pub is_full: bool,
}

impl ClusterSample {
    /// Fetches the member list from any server, then queries all members concurrently.
    pub(crate) async fn collect(
        client: &Client,
        timeout: Duration,
    ) -> Result<ClusterSample, ClientError> {
        let members = membership::list(client).await?;
        let requests = members.servers.into_iter().map(async |member| {
            let response = observe(client, &member, timeout).await;
            (member, response)
        });
        Ok(ClusterSample { members: join_all(requests).await })
    }

    /// Takes two samples, `interval` apart. A member that does not respond is not waited for again.
    pub(crate) async fn collect_pair(
        client: &Client,
        members: Members,
        interval: Duration,
        timeout: Duration,
    ) -> (ClusterSample, ClusterSample) {
        let requests = members.servers.into_iter().map(async |member| {
            let first = observe(client, &member, timeout).await;
            let mut second = first.clone();
            if first.is_ok() {
                sleep(interval).await;
                second = observe(client, &member, timeout).await;
            }
            ((member.clone(), first), (member, second))
        });
        let (first, second) = join_all(requests).await.into_iter().unzip();
        (ClusterSample { members: first }, ClusterSample { members: second })
    }

    fn lag_of_replica(&self, name: &str) -> Option<u64> {
        let label = format!("peer=\"{name}\"");
        let observations = self.members.iter().filter_map(|(_, response)| response.as_ref().ok());
        let lags = observations.flat_map(|it| it.metrics.series(REPLICA_LAG));
        lags.filter(|(labels, _)| *labels == [&label]).map(|(_, seconds)| seconds as u64).max()
    }

    /// Returns a row for each member, with rates and latencies since the sample `before`.
    pub(crate) fn rows_since(&self, before: &ClusterSample) -> Vec<Row> {
        let observation = self.members.iter().filter_map(|(_, response)| response.as_ref().ok());
        let leader = observation
            .filter(|observation| observation.status.is_leader)
            .max_by_key(|observation| observation.status.term);
        let lag_of = |name: &str| leader.and_then(|leader| leader.stats.peers.get(name)?.lag);
        let is_full_for_leader = |name: &str| {
            let label = format!("peer=\"{name}\"");
            let mut full = leader.iter().flat_map(|it| it.metrics.series(PEER_STORAGE_FULL));
            full.any(|(labels, _)| labels == [&label])
        };
        let earlier: BTreeMap<&str, &Observation> = before
            .members
            .iter()
            .filter_map(|(member, response)| Some((member.id.as_str(), response.as_ref().ok()?)))
            .collect();
        let row = |(member, response): &(Member, Result<Observation, String>)| {
            let base_row = Row {
                node: member.id.clone(),
                http: member.http_address.clone(),
                lag: lag_of(&member.id),
                lag_seconds: self.lag_of_replica(&member.id),
                is_full: is_full_for_leader(&member.id),
                ..Row::default()
            };
            match response {
                Err(why) => Row { error: Some(why.clone()), ..base_row },
                Ok(now) => {
                    let pair = earlier
                        .get(member.id.as_str())
                        .and_then(|earlier| SamplePair::new(earlier, now));
                    let rate = |kind| pair.as_ref().map(|pair| pair.rate(kind));
                    let latency = |quantile| pair.as_ref()?.latency(quantile);
                    Row {
                        role: now.status.role.clone(),
                        term: now.status.term,
                        applied_index: now.status.applied_index,
                        revision: now.status.revision,
                        reads_per_second: rate(DataRequest::Read),
                        writes_per_second: rate(DataRequest::Write),
                        p50: latency(0.5),
                        p99: latency(0.99),
                        disk_bytes: now.status.db_bytes + now.stats.log_bytes,
                        is_full: now.metrics.series(STORAGE_FULL).any(|(_, value)| value > 0.0),
                        ..base_row
                    }
                }
            }
        };
        self.members.iter().map(row).collect()
    }
}

/// Queries a member through the current server, and also directly if that fails or is slow.
async fn observe(
    client: &Client,
    member: &Member,
    timeout: Duration,
) -> Result<Observation, String> {
    let head_start = timeout / 4;
    let mut relayed = pin!(maybe_done(client.observe_member(&member.id, timeout)));
    let _ = tokio::time::timeout(head_start, &mut relayed).await;
    let relayed = async {
        relayed.as_mut().await;
        relayed.take_output()?.ok()
    };
    let mut failure =
        for_terminal_or_script("no response", "it has told no HTTP address").to_owned();
    let direct = async {
        let server = Some(&member.http_address).filter(|server| !server.is_empty())?;
        let response = client.observe_node(server, timeout - head_start).await;
        response.map_err(|error| failure = reason_for_listing(&error)).ok()
    };
    let observation = tokio::select! {
        biased;
        Some(observation) = relayed => Some(observation),
        Some(observation) = direct => Some(observation),
        else => None,
    };
    observation.ok_or(failure)
}

/// Two samples of a node, with no restart in between.
struct SamplePair<'a> {
    earlier: &'a Samples,
    now: &'a Samples,
    seconds: f64,
}

impl<'a> SamplePair<'a> {
    /// Returns `None` if no time has passed, or if the node was restarted, which resets its counters.
    fn new(earlier: &'a Observation, now: &'a Observation) -> Option<SamplePair<'a>> {
        let seconds = now.at.saturating_duration_since(earlier.at).as_secs_f64();
        let total =
            |samples: &Samples| samples.series(REQUESTS).map(|(_, value)| value).sum::<f64>();
        let is_same_process = total(&now.metrics) >= total(&earlier.metrics);
        (seconds > 0.0 && is_same_process).then_some(SamplePair {
            earlier: &earlier.metrics,
            now: &now.metrics,
            seconds,
        })
    }

    /// Returns the requests of a kind per second.
    fn rate(&self, kind: DataRequest) -> f64 {
        let count = |samples: &Samples| -> f64 {
            samples
                .series(REQUESTS)
                .filter(|(labels, _)| DataRequest::of(labels) == Some(kind))
                .map(|(_, value)| value)
                .sum()
        };
        (count(self.now) - count(self.earlier)) / self.seconds
    }

    /// Returns the upper bound of the histogram bucket that contains the quantile `quantile`. Returns `None` if there were
    /// no requests, or if the quantile exceeds the last finite bound.
    fn latency(&self, quantile: f64) -> Option<Duration> {
        let counts = |samples: &Samples| -> Vec<(f64, f64)> {
            let mut counts: Vec<(f64, f64)> = Vec::new();
            for (labels, value) in
                samples.series(LATENCY).filter(|(labels, _)| DataRequest::of(labels).is_some())
            {
                let Some(bound) = labels.iter().find_map(|label| bucket_bound(label)) else {
                    continue;
                };
                match counts.iter_mut().find(|(known, _)| *known == bound) {
                    Some((_, count)) => *count += value,
                    None => counts.push((bound, value)),
                }
            }
            counts.sort_by(|(one, _), (other, _)| one.total_cmp(other));
            counts
        };
        let then: Vec<(f64, f64)> = counts(self.earlier);
        let earlier =
            |at: f64| then.iter().find(|(bound, _)| *bound == at).map_or(0.0, |(_, count)| *count);
        let now: Vec<(f64, f64)> = counts(self.now)
            .into_iter()
            .map(|(bound, count)| (bound, count - earlier(bound)))
            .collect();
        let all = now.last().map(|(_, count)| *count).filter(|all| *all > 0.0)?;
        let (bound, _) = now.iter().find(|(_, count)| *count >= all * quantile)?;
        bound.is_finite().then(|| Duration::from_secs_f64(*bound))
    }
}

/// Parses the upper bound of a bucket from its label.
fn bucket_bound(label: &str) -> Option<f64> {
    match label.strip_prefix("le=\"")?.strip_suffix('"')? {
        "+Inf" => Some(f64::INFINITY),
        number => number.parse().ok(),
    }
}

/// Like [`short_reason`], for a list of members on standard output. If standard output is not a terminal, uses the
/// wording that scripts rely on.
pub(crate) fn reason_for_listing(error: &ClientError) -> String {
    match error {
        ClientError::Lost { .. } | ClientError::Silent { .. } => {
            for_terminal_or_script(short_reason(error), "no answer".to_owned())
        }
        _ => short_reason(error),
    }
}

/// Returns whether `error` comes from the bare-key API, which took the path of a status request for a key.
pub(crate) fn serves_only_keys(error: &ClientError) -> bool {
    error.problem().is_some_and(|it| it.status == 404 && it.title.contains("Failed to GET"))
}

/// Returns a short reason why a member did not respond.
pub(crate) fn short_reason(error: &ClientError) -> String {
    match error {
        ClientError::Unreachable { .. } => "not reachable".to_owned(),
        ClientError::Lost { .. } | ClientError::Silent { .. } => "no response".to_owned(),
        other if serves_only_keys(other) => KEY_API_ONLY.to_owned(),
        other if other.is_code("forbidden") || other.is_code("local_only") => {
            "permission denied".to_owned()
        }
        other if other.is_code("unauthorized") => "login required".to_owned(),
        other => other.to_string(),
    }
}

impl Row {
    pub(crate) fn cells(&self) -> Vec<String> {
        let dash = || "-".to_owned();
        let lag = self.lag.map_or_else(dash, |lag| lag.to_string());
        let lag = self.lag_seconds.map_or(lag, |seconds| format!("{seconds}s"));
        if let Some(why) = &self.error {
            let nothing = || dash();
            return vec![
                self.node.clone(),
                why.clone(),
                nothing(),
                lag,
                nothing(),
                nothing(),
                nothing(),
                nothing(),
                nothing(),
                nothing(),
                if self.is_full { DISK_FULL.to_owned() } else { nothing() },
                self.http.clone(),
            ];
        }
        let rate = |rate: Option<f64>| rate.map_or_else(dash, |rate| format!("{rate:.0}"));
        let time = |time: Option<Duration>| time.map_or_else(dash, |time| format!("{time:.1?}"));
        vec![
            self.node.clone(),
            self.role.clone(),
            self.term.to_string(),
            lag,
            self.applied_index.to_string(),
            self.revision.to_string(),
            rate(self.reads_per_second),
            rate(self.writes_per_second),
            time(self.p50),
            time(self.p99),
            ByteSize(self.disk_bytes).to_string() + if self.is_full { ", full" } else { "" },
            self.http.clone(),
        ]
    }

    pub(crate) fn json(&self) -> Value {
        let Row { node, http, error, role, term, lag, applied_index, revision, .. } = self;
        let seconds = |time: Option<Duration>| time.map(|time| time.as_secs_f64());
        let mut document = match error {
            Some(why) => {
                json!({ "id": node, "http_address": http, "reachable": why == KEY_API_ONLY, "error": why, "lag": lag })
            }
            None => json!({
                "id": node, "http_address": http, "reachable": true, "role": role, "term": term, "lag": lag,
                "applied_index": applied_index, "revision": revision,
                "reads_per_second": self.reads_per_second, "writes_per_second": self.writes_per_second,
                "p50_seconds": seconds(self.p50), "p99_seconds": seconds(self.p99),
                "disk_bytes": self.disk_bytes, "disk_full": self.is_full,
            }),
        };
        if let Some(seconds) = self.lag_seconds {
            document["lag_seconds"] = seconds.into();
        }
        document
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;
    use crate::client::{Peer, Stats, Status};

    fn observation(role: &str, at: Instant, metrics: &str) -> Observation {
        let peer = |lag| Peer { match_index: Some(1), lag: Some(lag) };
        let peers = BTreeMap::from([("node2".to_owned(), peer(0)), ("node3".to_owned(), peer(7))]);
        Observation {
            status: Status {
                role: role.to_owned(),
                is_leader: role == "leader",
                term: 4,
                db_bytes: 4096,
                ..Status::default()
            },
            stats: Stats { log_bytes: 4096, peers, ..Stats::default() },
            metrics: Samples::read(metrics),
            at,
        }
    }

    fn sample(responses: Vec<Result<Observation, String>>) -> ClusterSample {
        let member = |number| Member { id: format!("node{number}"), ..Member::default() };
        ClusterSample { members: (1..).map(member).zip(responses).collect() }
    }

    fn metrics(gets: u64, puts: u64, quick: u64, all: u64) -> String {
        format!(
            "{REQUESTS}{{route=\"kv\",method=\"GET\",status=\"200\"}} {gets}\n\
             {REQUESTS}{{route=\"kv\",method=\"PUT\",status=\"200\"}} {puts}\n\
             {REQUESTS}{{route=\"status\",method=\"GET\",status=\"200\"}} 1000\n\
             {LATENCY}{{le=\"0.001\",route=\"kv\"}} {quick}\n{LATENCY}{{le=\"0.1\",route=\"kv\"}} {all}\n\
             {LATENCY}{{le=\"+Inf\",route=\"kv\"}} {all}\n"
        )
    }

    #[test]
    fn rates_cover_interval_between_samples() {
        let then = Instant::now();
        let now = then + Duration::from_secs(2);
        let before = sample(vec![Ok(observation("leader", then, &metrics(10, 5, 10, 15)))]);
        let after = sample(vec![Ok(observation("leader", now, &metrics(30, 6, 29, 36)))]);
        let row = &after.rows_since(&before)[0];
        assert_eq!((row.reads_per_second, row.writes_per_second), (Some(10.0), Some(0.5)));
        // 19 of 21 requests were fast.
        assert_eq!(row.p50, Some(Duration::from_millis(1)));
        assert_eq!(row.p99, Some(Duration::from_millis(100)));
        assert_eq!(row.disk_bytes, 8192);

        let first = &after.rows_since(&after)[0];
        assert_eq!((first.reads_per_second, first.p99), (None, None));
        let restarted = sample(vec![Ok(observation("leader", now, &metrics(1, 0, 0, 0)))]);
        assert_eq!(restarted.rows_since(&before)[0].reads_per_second, None);
    }

    #[test]
    fn lag_comes_from_leader_and_unreachable_member_is_listed() {
        let now = Instant::now();
        let all = sample(vec![
            Ok(observation("leader", now, "")),
            Ok(observation("follower", now, "")),
            Err("not reachable".to_owned()),
        ]);
        let rows = all.rows_since(&all);
        assert_eq!(rows.iter().map(|row| row.lag).collect::<Vec<_>>(), [None, Some(0), Some(7)]);
        assert_eq!(rows[2].cells()[..4], ["node3", "not reachable", "-", "7"]);
        assert_eq!(rows[2].json()["reachable"], false);
        assert_eq!(rows[0].json()["role"], "leader");
    }
}
