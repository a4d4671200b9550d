//! Reads through the HTTP API. A response names its revision, which must be fresh enough, and must show exactly the
//! state that the model has there.

use std::collections::BTreeSet;

use conure_storage::storage::kv::Change;
use conuredb::types::Revision;
use serde_json::{Value, json};

use crate::features::{Choose, Feature};
use crate::group::Observer;
use crate::http::expected::{self, ANY, with_prefix};
use crate::http::{Reply, Request};
use crate::recorder::Recorder;
use crate::workload::{Workload, admin};

const PAGE_KEYS: usize = 3;
const MAX_PAGES: usize = 3;

#[derive(Clone, Copy)]
enum Query {
    Key(&'static str),
    /// The newest version of a key.
    History(&'static str),
    Pages {
        prefix: &'static str,
        contains: Option<char>,
        reverse: bool,
        keys_only: bool,
    },
    Count(&'static str),
    Usage(&'static str),
    Folders,
    Stream(&'static str),
}

#[derive(Clone, Copy, PartialEq)]
enum Freshness {
    Linearizable,
    Lease,
    Stale,
    Within { ms: u64 },
    At(Revision),
}

impl Workload {
    pub(super) async fn run_http_reads(&self) {
        while !self.is_stopped() {
            let (node, query) = (self.random_node(), self.random_query());
            let freshness = self.random_freshness(&node, query);
            if let Err(message) = self.check_query(&node, query, freshness).await {
                self.violation(format!("{} at {node}: {message}", query.request(freshness).target));
            }
            self.pause(2).await;
        }
    }

    fn random_query(&self) -> Query {
        let random = &self.world.random;
        let key = random.pick(&["g0/0", "g1/1", "m/0", "m/1"]);
        let prefix = random.pick(&["", "once/", self.random_busy_prefix()]);
        match self.below(10) {
            0 => Query::History(key),
            1 => Query::Count(prefix),
            2 => Query::Usage(prefix),
            3 => Query::Folders,
            4 => Query::Stream(self.random_busy_prefix()),
            5 | 6 => Query::Pages {
                prefix,
                contains: random.one_in(3).then_some('1'),
                reverse: random.one_in(2),
                keys_only: random.one_in(2),
            },
            _ => Query::Key(key),
        }
    }

    fn random_freshness(&self, node: &str, query: Query) -> Freshness {
        let (random, newest) = (&self.world.random, self.history.borrow().newest_revision);
        match self.below(6) {
            0 if self.world.has_lease_reads(node) => Freshness::Lease,
            1 => Freshness::Stale,
            2 => Freshness::Within { ms: 50 + random.below(1_000) },
            3 if newest > 0 && !matches!(query, Query::History(_)) => {
                Freshness::At(1 + random.below(newest))
            }
            _ => Freshness::Linearizable,
        }
    }

    async fn check_query(
        &self,
        node: &str,
        query: Query,
        freshness: Freshness,
    ) -> Result<(), String> {
        let (newest, sent_ms) = (self.history.borrow().newest_revision, self.world.now_ms());
        let Some(mut reply) = self.read_by_http(node, &query.request(freshness)).await else {
            return Ok(());
        };
        let revision = reply.revision.ok_or("the response has no revision")?;
        let is_fresh = match freshness {
            Freshness::Linearizable | Freshness::Lease => revision >= newest,
            Freshness::Stale => true,
            Freshness::Within { ms } => {
                self.reference.applied_ms(revision + 1).saturating_add(ms + 1) >= sent_ms
            }
            Freshness::At(requested) => revision == requested,
        };
        if !is_fresh {
            return Err(format!("got revision {revision}, after revision {newest} was observed"));
        }
        if freshness == Freshness::Lease {
            self.findings.uses(Feature::LeaseReads);
        }
        self.observe_revision(revision);
        for page in 0..MAX_PAGES {
            self.findings.checked(1);
            let mut predicted = self.predict(query, revision, page, &reply)?;
            let is_short = self.options.has_small_limits && shorten(&mut predicted, &reply.json);
            expected::check(&reply.json, &predicted, &self.deadlines)?;
            if is_short {
                break;
            }
            let Some(cursor) = reply.json["next"].as_str().filter(|_| page + 1 < MAX_PAGES) else {
                break;
            };
            let request = Request::get(format!("/kv?cursor={cursor}&limit={PAGE_KEYS}"));
            let Some(next) = self.read_by_http(&self.random_node(), &request).await else { break };
            reply = next;
        }
        Ok(())
    }

    async fn read_by_http(&self, node: &str, request: &Request) -> Option<Reply> {
        let reply = self.request(node, &admin(), request).await.ok()?;
        if reply.status == 200 || reply.code() == "key_not_found" {
            return Some(reply);
        }
        self.handle_problem(node, request, &reply.json).await;
        None
    }

    fn predict(
        &self,
        query: Query,
        revision: Revision,
        page: usize,
        reply: &Reply,
    ) -> Result<Value, String> {
        let state = self.reference.state_at(revision)?;
        Ok(match query {
            Query::Key(key) => match state.get(key.as_bytes()) {
                Some(record) => expected::item(key.as_bytes(), record, false),
                None => json!({"code": "key_not_found"}),
            },
            Query::History(key) => {
                let (changes, oldest) =
                    (self.reference.changes(), reply.json["oldest_revision"].as_u64());
                let last = changes
                    .iter()
                    .rfind(|it| it.revision <= revision && it.key.as_bytes() == key.as_bytes());
                let retained = last.filter(|it| it.record.is_some() || Some(it.revision) > oldest);
                let version = |Change { kind, revision, authorship, .. }: &Change| {
                    let (kind, time_ms, user) =
                        (expected::kind_name(*kind), authorship.time_ms, &authorship.user);
                    json!({"kind": kind, "revision": revision, "time_ms": time_ms, "user": user})
                };
                json!({"items": Value::from_iter(retained.map(version))})
            }
            Query::Pages { prefix, contains, reverse, keys_only } => {
                let mut records = Vec::from_iter(with_prefix(&state, prefix));
                records
                    .retain(|(key, _)| contains.is_none_or(|digit| key.contains(&(digit as u8))));
                if reverse {
                    records.reverse();
                }
                let items = records.iter().skip(page * PAGE_KEYS).take(PAGE_KEYS);
                let items = items.map(|(key, record)| expected::item(key, record, keys_only));
                let mut document = json!({"items": Value::from_iter(items), "revision": revision});
                // The last page may be an empty one.
                if records.len() > (page + 1) * PAGE_KEYS {
                    document["next"] = ANY.into();
                }
                document
            }
            Query::Count(prefix) => json!({"count": with_prefix(&state, prefix).count()}),
            Query::Usage(prefix) => {
                let sizes =
                    with_prefix(&state, prefix).map(|(key, record)| key.len() + record.value.len());
                json!({"bytes": sizes.sum::<usize>(), "count": with_prefix(&state, prefix).count()})
            }
            Query::Folders => {
                let folders = state
                    .keys()
                    .filter_map(|key| str::from_utf8(key).ok()?.split_inclusive('/').next());
                let folders = BTreeSet::from_iter(folders)
                    .into_iter()
                    .map(|prefix| json!({"prefix": prefix}));
                json!({"items": [], "common_prefixes": Value::from_iter(folders)})
            }
            Query::Stream(prefix) => expected::items(&state, prefix),
        })
    }
}

/// Shortens a predicted page to the length of the real one, which ends early if memory is short. Returns whether it did.
fn shorten(predicted: &mut Value, page: &Value) -> bool {
    let count = page["items"].as_array().map_or(0, Vec::len);
    let Some(items) = predicted.get_mut("items").and_then(Value::as_array_mut) else {
        return false;
    };
    let is_short = (1..items.len()).contains(&count) && page["next"].is_string();
    if is_short {
        items.truncate(count);
        predicted["next"] = page["next"].clone();
    }
    is_short
}

impl Query {
    fn request(self, freshness: Freshness) -> Request {
        let query = match self {
            Query::Key(key) => format!("key={key}"),
            Query::History(key) => format!("key={key}&history&limit=1"),
            Query::Pages { prefix, contains, reverse, keys_only } => {
                let filter = contains.map(|digit| format!("&contains={digit}")).unwrap_or_default();
                format!(
                    "prefix={prefix}&limit={PAGE_KEYS}&reverse={reverse}&keys_only={keys_only}{filter}"
                )
            }
            Query::Count(prefix) => format!("prefix={prefix}&count_only"),
            Query::Usage(prefix) => format!("prefix={prefix}&usage"),
            Query::Folders => "prefix=&delimiter=/".to_owned(),
            Query::Stream(prefix) => format!("prefix={prefix}"),
        };
        let request = Request::get(match freshness {
            Freshness::Linearizable => format!("/kv?{query}"),
            Freshness::Lease => format!("/kv?{query}&consistency=lease"),
            Freshness::Stale => format!("/kv?{query}&stale"),
            Freshness::Within { ms } => format!("/kv?{query}&stale&max_stale={ms}ms"),
            Freshness::At(revision) => format!("/kv?{query}&revision={revision}"),
        });
        if matches!(self, Query::Stream(_)) {
            request.header("accept", "application/x-ndjson")
        } else {
            request
        }
    }
}
