//! The Rust driver of the clients' conformance suite. `clients/conformance/driver.py` describes the protocol.
#![allow(clippy::disallowed_methods, reason = "a test program with real files and randomness")]

mod ranges;
mod recipes;

use std::cell::Cell;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use conure_client::testing::TemporaryNode;
use conure_client::types::{
    Compare, Condition, Key, KeyRange, Lifetime, Operand, Relation, Txn, TxnOp,
};
use conure_client::{
    Client, ClientError, ClientOptions, Credentials, Event, Item, Keys, Leadership, LeaseKeeper,
    Lock, ReadOptions, RecipeError, Scan, TxnOpResult, Watch, Watcher,
};
use futures_util::future::{FutureExt, join_all, try_join_all};
use futures_util::stream::{self, LocalBoxStream, StreamExt, TryStreamExt};
use serde_json::{Value, json};

#[tokio::main]
async fn main() {
    let mut lines = std::io::stdin().lines().map(|line| Request(line.unwrap().parse().unwrap()));
    let db = connect(&lines.next().unwrap());
    let mut driver = Driver {
        db,
        items: stream::empty().boxed_local(),
        lease: None,
        watcher: None,
        lock: None,
        leadership: None,
        node: None,
    };
    let mut mirror = None;
    for request in lines {
        if let Some(response) = recipes::execute_on_mirror(&driver.db, &mut mirror, &request).await
        {
            println!("{response}");
            continue;
        }
        let response = match driver.execute(&request).await {
            Ok(result) => json!({ "result": result }),
            Err(RecipeError::Client(error)) => failure(&error),
            Err(_) => json!({ "error": "lease_lost", "applied": "no", "type": "LeaseLost" }),
        };
        println!("{response}");
    }
}

fn failure(error: &ClientError) -> Value {
    let code = error.problem().map_or("unreachable", |problem| &problem.code);
    let applied = if error.was_applied() { json!("yes") } else { json!(error.applied()) };
    let kind = format!("{:?}", error.kind());
    json!({ "error": code, "applied": applied, "type": kind, "message": error.to_string() })
}

fn connect(config: &Request) -> Client {
    let timeout = config.seconds("timeout").unwrap();
    let mut options =
        ClientOptions { timeout, patience: timeout, ..ClientOptions::new(rand::random()) };
    let read = |name| config.parsed::<String>(name).map(|path| std::fs::read(path).unwrap());
    options.tls.ca = read("ca");
    options.tls.identity =
        read("cert").zip(read("cert_key")).map(|(cert, key)| [cert, key].concat());
    let db =
        Client::new(serde_json::from_value(config.0["servers"].clone()).unwrap(), options).unwrap();
    match (config.parsed("user"), config.parsed("password"), config.parsed("token")) {
        (Some(user), Some(password), _) => {
            db.with_credentials(&Credentials::Password { user, password })
        }
        (.., Some(token)) => db.with_credentials(&Credentials::Token(token)),
        _ => db,
    }
}

struct Request(Value);

impl Request {
    fn bytes(&self, name: &str) -> Vec<u8> {
        STANDARD.decode(self.0[name].as_str().unwrap_or_default()).unwrap()
    }

    fn parsed<T: std::str::FromStr>(&self, name: &str) -> Option<T> {
        self.0[name].as_str()?.parse().ok()
    }

    fn seconds(&self, name: &str) -> Option<Duration> {
        self.0[name].as_f64().map(Duration::from_secs_f64)
    }
}

struct Driver {
    db: Client,
    items: LocalBoxStream<'static, Result<Value, ClientError>>,
    lease: Option<LeaseKeeper>,
    watcher: Option<Watcher>,
    lock: Option<Lock>,
    leadership: Option<Leadership>,
    node: Option<TemporaryNode>,
}

impl Driver {
    async fn execute(&mut self, request: &Request) -> Result<Value, RecipeError> {
        let (db, key, value) = (&self.db, request.bytes("key"), request.bytes("value"));
        let (revision, ttl) = (request.parsed("revision"), request.seconds("ttl"));
        let read = ReadOptions { stale: request.0["stale"] == true, revision, max_stale: None };
        let unless_revision =
            if request.0["absent"] == true { Condition::Absent } else { Condition::None };
        let condition = revision.map_or(unless_revision, Condition::ModRevision);
        let count = request.0["count"].as_u64().unwrap_or_default() as usize;
        let keeps = request.0["keep"] == true;
        Ok(match request.0["op"].as_str().unwrap() {
            "get" => json!(db.get_item(&key, read).await?.as_ref().map(item)),
            "put" => {
                let written = match (ttl, request.parsed("lease")) {
                    _ if keeps => db.put_keeping_expiry(&key, value, condition).await?,
                    (Some(ttl), _) => db.put_with_ttl(&key, value, ttl, condition).await?,
                    (_, Some(lease)) => db.put_with_lease(&key, value, lease, condition).await?,
                    _ => db.put(&key, value, condition).await?,
                };
                json!(written.revision.to_string())
            }
            "delete" => json!(db.delete(&key, condition).await?.existed),
            "delete_prefix" => json!(db.delete_prefix(&key).await?.deleted),
            op @ ("count" | "usage" | "folders" | "delete_batches") => {
                ranges::execute(db, op, Scan { prefix: key.into(), read, ..Scan::default() }, count)
                    .await?
            }
            "get_many" => {
                let keys =
                    Vec::from_iter(value.split(|byte| *byte == b',').filter(|key| !key.is_empty()));
                let items = db.get_many(&keys, read).await?;
                items.iter().map(|found| json!(found.as_ref().map(item))).collect()
            }
            "page" => {
                let (limit, reverse) = (request.0["limit"].as_u64(), request.0["reverse"] == true);
                let limit = limit.map(|limit| limit as usize);
                let scan = Scan { prefix: key.into(), limit, reverse, read, ..Scan::default() };
                let page = db.page(scan, request.0["token"].as_str()).await?;
                json!([Vec::from_iter(page.items.iter().map(item)), page.next])
            }
            "append" => recipes::append(db, request).await?,
            "start_node" => {
                let node =
                    self.node.insert(TemporaryNode::start(&["--node-id=temporary"]).unwrap());
                self.db = node.client().clone();
                json!([node.url(), node.etcd_url()])
            }
            "stop_node" => json!(self.node.take().is_some()),
            "increment" => {
                json!(try_join_all((0..count).map(|_| increment(db, &key))).await?.len())
            }
            "txn" => self.txn(key, value, revision, keeps).await?,
            op @ ("add" | "order" | "buy" | "touch" | "copy" | "rename") => {
                recipes::modify(db, op, request).await?
            }
            "burst" => {
                let puts = (0..count).map(|_| db.put(&key, value.clone(), condition));
                json!(join_all(puts).await.iter().filter(|put| put.is_err()).count())
            }
            "contend" => json!(contend(db, &key, ttl.unwrap(), count).await?),
            "watch" => {
                let (keys, previous) = (Keys::Prefix(key.into()), request.0["previous"] == true);
                self.watcher = Some(db.watch(Watch { keys, from: revision, previous }));
                Value::Null
            }
            "position" => json!(self.watcher.as_ref().unwrap().position().unwrap().to_string()),
            "close_watch" => {
                let watcher = self.watcher.as_mut().unwrap();
                let closer = watcher.closer();
                tokio::spawn(
                    tokio::time::sleep(Duration::from_millis(100)).map(move |()| closer.close()),
                );
                json!(watcher.next().await.transpose()?.map(|event| item(&event.item)))
            }
            "take" if self.watcher.is_some() => take(self.watcher.as_mut().unwrap(), count).await?,
            "take" => Value::Array(self.items.by_ref().take(count).try_collect().await?),
            "lease" => {
                json!(self.lease.insert(db.keep_lease(ttl.unwrap()).await?).id().to_string())
            }
            "lock" => {
                let wait = tokio::time::sleep(request.seconds("wait").unwrap_or(Duration::MAX));
                self.lock = db.lock_with_cancel(&key, ttl.unwrap(), wait).await?;
                json!(self.lock.as_ref().map(|lock| lock.fencing_token().to_string()))
            }
            "campaign" => {
                let leadership = db.campaign(&key, value, ttl.unwrap()).await?;
                json!(self.leadership.insert(leadership).fencing_token().to_string())
            }
            "proclaim" => json!(self.leadership.as_ref().unwrap().proclaim(value).await?),
            "wait_lost" => json!(self.lock.as_ref().unwrap().lost().await.to_string()),
            "try_lock" => {
                self.lock = db.try_lock(&key, ttl.unwrap()).await?;
                json!(self.lock.as_ref().map(|lock| lock.fencing_token().to_string()))
            }
            "outlast" => {
                let lock = db.lock(&key, ttl.unwrap()).await?;
                lock.lost().await;
                json!(lock.release().await?)
            }
            "release" if request.0["canceled"] == true => {
                json!(self.lock.take().unwrap().release().now_or_never().is_some())
            }
            "release" => match (self.lease.take(), self.lock.take(), self.leadership.take()) {
                (Some(lease), ..) => json!(lease.revoke().await?),
                (_, Some(lock), _) => json!(lock.release().await?),
                (.., leadership) => json!(leadership.unwrap().resign().await?),
            },
            op => json!(self.open(op, key, read, request).await?),
        })
    }

    async fn open(
        &mut self,
        op: &str,
        key: Vec<u8>,
        read: ReadOptions,
        request: &Request,
    ) -> Result<(), ClientError> {
        self.watcher = None;
        self.items = match op {
            "scan" => {
                let items = self.db.items(Scan {
                    prefix: key.into(),
                    limit: Some(3),
                    reverse: request.0["reverse"] == true,
                    read,
                    ..Scan::default()
                });
                let items = match request.parsed::<String>("contains") {
                    Some(substring) => items.containing(substring),
                    None => items,
                };
                let items = match request.0["limit"].as_u64() {
                    Some(limit) => items.limit(limit as usize),
                    None => items,
                };
                stream::try_unfold(items, async |mut items| {
                    Ok(items.next().await?.map(|next| (item(&next), items)))
                })
                .boxed_local()
            }
            "history" => stream::iter(self.db.history(&key, read, 1_000).await?.items)
                .map(move |it| Ok(record(&key, it.value.as_deref(), it.revision, it.kind.name())))
                .boxed_local(),
            "observe" => stream::try_unfold(self.db.observe(&key), async |mut observer| {
                let leader =
                    observer.next().await?.map(|it| record(&it.key, Some(&it.value), 0, "put"));
                Ok(Some((json!(leader), observer)))
            })
            .boxed_local(),
            _ => panic!("unknown operation {op}"),
        };
        Ok(())
    }

    async fn txn(
        &self,
        name: Vec<u8>,
        value: Vec<u8>,
        revision: Option<u64>,
        keeps: bool,
    ) -> Result<Value, ClientError> {
        let key = Key::new(name.clone()).unwrap();
        let compare = match revision {
            Some(revision) => Compare {
                key: key.clone(),
                is: Relation::Equal,
                to: Operand::ModRevision(revision),
            },
            None => self.lock.as_ref().unwrap().guard(),
        };
        let then = vec![
            TxnOp::Put { key: key.clone(), value: value.into(), lifetime: Lifetime::Unbounded },
            TxnOp::Delete { range: KeyRange::prefix([&name[..], b"/"].concat()) },
            TxnOp::Range {
                range: KeyRange::prefix(name),
                limit: 1_000,
                reverse: false,
                keys_only: false,
            },
        ];
        let txn = Txn::new(vec![compare], then, vec![TxnOp::Get { key }]).unwrap();
        let done = if keeps {
            self.db.txn_keeping_expiry(&txn, &[0]).await?
        } else {
            self.db.txn(&txn).await?
        };
        let items = match done.results.last() {
            Some(TxnOpResult::Range { items, .. }) => items,
            Some(TxnOpResult::Get { item, .. }) => item.as_slice(),
            other => panic!("unexpected result {other:?}"),
        };
        Ok(json!([done.succeeded, Vec::from_iter(items.iter().map(item))]))
    }
}

async fn increment(db: &Client, key: &[u8]) -> Result<(), ClientError> {
    let count = |old: &[u8]| serde_json::from_slice::<u64>(old).unwrap();
    db.update(key, |old| (old.map_or(0, count) + 1).to_string()).await.map(drop)
}

async fn contend(
    db: &Client,
    key: &[u8],
    ttl: Duration,
    count: usize,
) -> Result<Option<u32>, RecipeError> {
    let inside = Cell::new(0);
    let hold = async || {
        let lock = db.lock(key, ttl).await?;
        inside.set(inside.get() + 1);
        db.put(key, "", Condition::None).await?;
        let holders = inside.replace(inside.get() - 1);
        lock.release().await.map(|()| holders)
    };
    Ok(try_join_all((0..count).map(|_| hold())).await?.into_iter().max())
}

async fn take(watcher: &mut Watcher, count: usize) -> Result<Value, ClientError> {
    let mut events = Vec::new();
    while events.len() < count
        && let Some(Event { kind, item, previous }) = watcher.next().await.transpose()?
    {
        let mut event = record(&item.key, item.value.as_deref(), item.mod_revision, kind.name());
        (event["timeMs"], event["user"]) = (json!(item.time_ms), json!(item.user));
        event["previous"] = json!(previous.map(|old| record(
            &item.key,
            old.value.as_deref(),
            old.mod_revision,
            "put"
        )));
        events.push(event);
    }
    Ok(events.into())
}

fn item(item: &Item) -> Value {
    let mut record = record(&item.key, item.value.as_deref(), item.mod_revision, "put");
    (record["timeMs"], record["user"]) = (json!(item.time_ms), json!(item.user));
    record["lease"] = json!(item.lease.map(|id| id.to_string()));
    record
}

fn record(key: &[u8], value: Option<&[u8]>, revision: u64, kind: &str) -> Value {
    let [key, value] = [key, value.unwrap_or_default()].map(|bytes| STANDARD.encode(bytes));
    json!({ "key": key, "value": value, "revision": revision.to_string(), "kind": kind })
}
