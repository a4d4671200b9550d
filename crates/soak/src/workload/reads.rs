//! The clients' reads, and the final reads of a round.

use std::fmt::Display;

use bytes::Bytes;
use conure_harness::{DEFAULT_TIMEOUT, ProcessError, until};
use conure_simulation::group::{self, Keys, Observer};
use conure_simulation::history::{Step, StepResult};
use conure_simulation::plans;
use conure_simulation::recorder::{Read, Recorder};
use conuredb::client::{Item, Page, ReadOptions, Scan};
use conuredb::types::{Key, Record, Revision};
use rand::RngExt;
use reqwest::Method;

use super::send::to_record;
use super::{Client, Workload};
use crate::http::{Http, Reply};

impl Workload {
    /// Performs a linearizable read of one key or of a whole group.
    pub(super) async fn read(&self, client: &mut Client) {
        let (group, keys) = self.reserve_random_group(client);
        let step = plans::random_read(keys.slots, |bound| client.rng.random_range(0..bound));
        let (caller, number) = (format!("c{}", client.number), Some(client.number));
        if let Some(retrying) = client.retrying.clone() {
            let invocation = self.invoke(caller, number, group);
            let read = match step {
                Step::Get(slot) => {
                    let key = keys.key(slot);
                    let item = retrying.get_item(key.as_bytes(), ReadOptions::default()).await;
                    item.ok().map(|item| self.item_read(step, None, item))
                }
                _ => {
                    let prefix = Bytes::from(keys.prefix.clone());
                    let page = retrying.scan(&Scan { prefix, ..Scan::default() }).await;
                    page.ok().map(|page| self.page_read(&keys, page))
                }
            };
            if let Some(read) = read {
                self.record_read(invocation, read);
            }
        } else {
            let node = self.random_node(client);
            self.read_at(&client.http, number, node, group, step, caller).await;
        }
        self.end_call(group);
    }

    /// Performs a linearizable read at `node`. Returns `None` if there was no usable response.
    async fn read_at(
        &self,
        http: &Http,
        client: Option<usize>,
        node: usize,
        group: usize,
        step: Step,
        caller: String,
    ) -> Option<()> {
        let keys = self.history().groups[group].keys.clone();
        let invocation = self.invoke(format!("{caller} at node{}", node + 1), client, group);
        let read = match step {
            Step::Get(slot) => {
                let key = keys.key(slot);
                let reply = self.get(http, node, &format!("/kv/{key}")).await?;
                let (revision, item) = self.parse_reply(&key, &reply)?;
                self.item_read(step, Some(revision), item)
            }
            _ => {
                let prefix = &keys.prefix;
                let reply = self.get(http, node, &format!("/kv?prefix={prefix}")).await?;
                if reply.status != 200 {
                    return None;
                }
                match serde_json::from_slice(&reply.body) {
                    Ok(page) => self.page_read(&keys, page),
                    Err(_) => {
                        self.report_malformed(prefix, &reply);
                        return None;
                    }
                }
            }
        };
        self.record_read(invocation, read);
        Some(())
    }

    pub(super) async fn read_stale(&self, client: &mut Client) {
        let (group, keys) = self.reserve_random_group(client);
        let slot = client.rng.random_range(0..keys.slots);
        let (key, node) = (keys.key(slot), self.random_node(client));
        let run = self.endpoints[node].current_run();
        let read = match self.get(&client.http, node, &format!("/kv/{key}?stale=true")).await {
            Some(reply) => self.parse_reply(&key, &reply),
            None => None,
        };
        if let Some((revision, item)) = read {
            let is_same_run = run.is_some() && self.endpoints[node].current_run() == run;
            let connection = format!("c{} at node{}, run {run:?}", client.number, node + 1);
            let read = self.item_read(Step::Get(slot), Some(revision), item);
            self.record_stale_read(&connection, is_same_run, group, read);
        }
        self.end_call(group);
    }

    async fn get(&self, http: &Http, node: usize, target: &str) -> Option<Reply> {
        let url = format!("{}{target}", self.endpoints[node].url);
        let json = [("accept", "application/json".to_owned())];
        http.send(Method::GET, url, &json, Bytes::new()).await.ok()
    }

    /// Extracts the revision and the record from a response. Returns `None` for an error response.
    fn parse_reply(&self, key: &Key, reply: &Reply) -> Option<(Revision, Option<Item>)> {
        if !matches!(reply.status, 200 | 404) {
            return None;
        }
        let revision = reply.numeric_header("x-conure-revision");
        let item = serde_json::from_slice::<Item>(&reply.body);
        match (revision, reply.status, item) {
            (Some(revision), 404, _) => Some((revision, None)),
            (Some(revision), _, Ok(item)) => Some((revision, Some(item))),
            _ => {
                self.report_malformed(key, reply);
                None
            }
        }
    }

    fn report_malformed(&self, context: impl Display, reply: &Reply) {
        self.findings.violation(format_args!("{context}: malformed response: {}", reply.text()));
    }

    fn item_read(&self, step: Step, revision: Option<Revision>, item: Option<Item>) -> Read {
        let seen = item.map(to_record).and_then(|(key, record)| self.identify(&key, &record));
        Read { step, result: StepResult::Record(seen), revision }
    }

    fn page_read(&self, keys: &Keys, page: Page) -> Read {
        let items: Vec<(Key, Record)> = page.items.into_iter().map(to_record).collect();
        let result = group::scan_result(keys, &items, self);
        Read { step: Step::GetAll, result, revision: Some(page.revision) }
    }

    /// Reads all contended keys from a healthy node.
    pub async fn read_all(&self, http: &Http, node: usize) -> Result<(), ProcessError> {
        let count = self.history().groups.len();
        for group in 0..count {
            let description = format!("node{} to serve group {group}", node + 1);
            until(&description, DEFAULT_TIMEOUT, async || {
                let caller = "final read".to_owned();
                self.read_at(http, None, node, group, Step::GetAll, caller).await
            })
            .await?;
        }
        Ok(())
    }
}
