//! The further clients of the production profile, which use both APIs on the same keys.
//!
//! * A counter grows by adds over HTTP, and by comparing transactions of etcd's API. Each sum must be returned once, be
//!   higher than all earlier ones, and be explained by the calls so far.
//! * Keys have a TTL, or a lease that both APIs renew. Each must exist for as long as was promised, and then expire.
//!
//! etcd's API is called through its JSON gateway.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use conure_harness::{DEFAULT_TIMEOUT, until};
use reqwest::Method;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::Failure;
use crate::findings::Findings;
use crate::fleet::{Endpoint, Fleet};
use crate::http::{Http, Reply, SendError};
use crate::verify::scan;

const CLIENTS: usize = 6;
const PAUSE: Duration = Duration::from_millis(50);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const TTL_SECONDS: u64 = 2;

pub struct Applications {
    prefix: String,
    endpoints: Arc<Vec<Endpoint>>,
    findings: Arc<Findings>,
    http: Http,
    is_stopped: AtomicBool,
    /// The acknowledged values of the counter.
    sums: Mutex<BTreeSet<u64>>,
    /// The number of increments that were sent, and not certainly refused.
    increments: AtomicU64,
    etcd_calls: AtomicU64,
    lifetimes_checked: AtomicU64,
}

impl Applications {
    pub fn start(
        fleet: &Fleet,
        findings: &Arc<Findings>,
        round: u64,
    ) -> Result<(Arc<Applications>, JoinSet<()>), Failure> {
        let (is_stopped, sums, increments, etcd_calls, lifetimes_checked) = Default::default();
        let all = Arc::new(Applications {
            prefix: format!("soak/applications/{round}/"),
            endpoints: fleet.endpoints.clone(),
            findings: findings.clone(),
            http: Http::with_access(REQUEST_TIMEOUT, &fleet.access)?,
            is_stopped,
            sums,
            increments,
            etcd_calls,
            lifetimes_checked,
        });
        let running = (0..CLIENTS).map(|client| all.clone().run_client(client)).collect();
        Ok((all, running))
    }

    /// Stops the clients, and checks the final state of a healthy cluster.
    pub async fn verify(&self, running: JoinSet<()>, fleet: &Fleet) -> Result<(), Failure> {
        self.is_stopped.store(true, SeqCst);
        running.join_all().await;
        until("a last add", DEFAULT_TIMEOUT, async || self.increment(false).await).await?;
        // Under faults any call may fail, so only these show that etcd's API works at all.
        until("a last transaction of etcd's API", DEFAULT_TIMEOUT, async || {
            self.increment(true).await
        })
        .await?;
        until("a renewed lease", DEFAULT_TIMEOUT, async || self.renew_new_lease().await).await?;
        let prefix = format!("{}session/", self.prefix);
        let are_gone = async || scan(fleet, 0, &prefix).await.ok().filter(|it| it.items.is_empty());
        until("all keys with a TTL or a lease to expire", DEFAULT_TIMEOUT, are_gone).await?;
        let (sums, lifetimes, etcd_calls) = (
            self.sums().len() as u64,
            self.lifetimes_checked.load(SeqCst),
            self.etcd_calls.load(SeqCst),
        );
        self.findings.checked(sums + lifetimes);
        self.findings.log(format_args!("checked {sums} increments and {lifetimes} lifetimes, with {etcd_calls} calls of etcd's API"));
        Ok(())
    }

    async fn run_client(self: Arc<Self>, client: usize) {
        while !self.is_stopped.load(SeqCst) {
            if client.is_multiple_of(2) {
                self.increment(rand::random()).await;
            } else {
                self.hold_session().await;
            }
            sleep(PAUSE).await;
        }
    }

    async fn increment(&self, uses_etcd: bool) -> Option<()> {
        let (key, before) =
            (format!("{}counter", self.prefix), self.sums().last().copied().unwrap_or(0));
        let sum =
            if uses_etcd { self.compare_and_swap(&key).await? } else { self.add(&key).await? };
        if sum <= before || !self.sums().insert(sum) {
            self.findings.lost(format_args!("an increment of {key}, which reached {sum} again"));
        } else if sum > self.increments.load(SeqCst) {
            self.findings.duplicated(format_args!("an increment of {key}, which reached {sum}"));
        }
        Some(())
    }

    async fn add(&self, key: &str) -> Option<u64> {
        self.increments.fetch_add(1, SeqCst);
        match self.send(Method::POST, &format!("/kv/{key}?add=1")).await {
            Ok(reply) if reply.status == 200 => return reply.text().trim().parse().ok(),
            Ok(reply) if !reply.was_refused() => {}
            Err(SendError::NoResponse) => {}
            Ok(_) | Err(SendError::NotSent) => drop(self.increments.fetch_sub(1, SeqCst)),
        }
        None
    }

    async fn compare_and_swap(&self, key: &str) -> Option<u64> {
        let key = STANDARD.encode(key);
        let record = &self.call_etcd("kv/range", json!({"key": key})).await?["kvs"][0];
        let value = String::from_utf8(STANDARD.decode(record["value"].as_str()?).ok()?).ok()?;
        let sum = value.parse::<u64>().ok()? + 1;
        let txn = json!({
            "compare": [{"key": key, "target": "MOD", "mod_revision": record["mod_revision"]}],
            "success": [{"request_put": {"key": key, "value": STANDARD.encode(sum.to_string())}}],
        });
        self.increments.fetch_add(1, SeqCst);
        let has_succeeded = self.call_etcd("kv/txn", txn).await?["succeeded"] == true;
        self.increments.fetch_sub(u64::from(!has_succeeded), SeqCst);
        has_succeeded.then_some(sum)
    }

    /// Creates a key with a TTL or a lease, extends its life a few times, and abandons it.
    async fn hold_session(&self) -> Option<()> {
        let path = format!("/kv/{}session/{:x}", self.prefix, rand::random::<u64>());
        let mut extended_at = Instant::now();
        let lease = if rand::random() { Some(self.grant_lease().await?) } else { None };
        let lifetime = lease.map_or(format!("ttl={TTL_SECONDS}s"), |id| format!("lease={id:016x}"));
        self.send(Method::PUT, &format!("{path}?{lifetime}"))
            .await
            .ok()
            .filter(|it| it.status == 200)?;
        for _ in 0..rand::random_range(1..5) {
            sleep(Duration::from_secs(TTL_SECONDS).mul_f64(rand::random())).await;
            let status = self.send(Method::GET, &path).await.map_or(0, |reply| reply.status);
            let age = extended_at.elapsed();
            if status == 404 && age.as_secs() < TTL_SECONDS {
                self.findings
                    .violation(format_args!("{path} with {lifetime} expired after {age:?}"));
            }
            self.lifetimes_checked.fetch_add(u64::from(status == 200), SeqCst);
            let sent_at = Instant::now();
            if self.extend(&path, lease).await {
                extended_at = sent_at;
            }
        }
        Some(())
    }

    /// Touches a key or renews its lease, and returns whether that was acknowledged.
    async fn extend(&self, path: &str, lease: Option<u64>) -> bool {
        let target = match lease {
            None => format!("{path}?ttl={TTL_SECONDS}s"),
            Some(id) if rand::random() => format!("/leases/{id:016x}/keepalive"),
            Some(id) => return self.renew_lease(id).await,
        };
        self.send(Method::POST, &target).await.is_ok_and(|reply| reply.status == 200)
    }

    async fn grant_lease(&self) -> Option<u64> {
        self.call_etcd("lease/grant", json!({"TTL": TTL_SECONDS})).await?["ID"]
            .as_str()?
            .parse()
            .ok()
    }

    async fn renew_lease(&self, id: u64) -> bool {
        let renewed = self.call_etcd("lease/keepalive", json!({"ID": id.to_string()})).await;
        renewed.is_some_and(|it| it["result"]["TTL"].is_string())
    }

    async fn renew_new_lease(&self) -> Option<()> {
        self.renew_lease(self.grant_lease().await?).await.then_some(())
    }

    async fn send(&self, method: Method, target: &str) -> Result<Reply, SendError> {
        let url = format!("{}{target}", self.random_endpoint().url);
        self.http
            .send(method, url, &[], Bytes::new())
            .await
            .inspect(|reply| self.check_status(target, reply))
    }

    async fn call_etcd(&self, method: &str, request: Value) -> Option<Value> {
        let url = format!("{}/v3/{method}", self.random_endpoint().etcd_url.as_ref()?);
        let reply = self.http.post(url, request).await.ok()?;
        self.check_status(method, &reply);
        self.etcd_calls.fetch_add(u64::from(reply.status == 200), SeqCst);
        (reply.status == 200).then(|| reply.json())
    }

    /// Reports an error that no fault explains.
    fn check_status(&self, target: &str, reply: &Reply) {
        if !matches!(reply.status, 200 | 404 | 408 | 429 | 500..) {
            self.findings.violation(format_args!(
                "{target}: unexpected status {}: {}",
                reply.status,
                reply.text()
            ));
        }
    }

    fn random_endpoint(&self) -> &Endpoint {
        &self.endpoints[rand::random_range(0..self.endpoints.len())]
    }

    fn sums(&self) -> MutexGuard<'_, BTreeSet<u64>> {
        self.sums.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
