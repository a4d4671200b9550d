//! The operations on counters, sessions and mirrors.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use conure_client::types::{Condition, ExtendedOp, ExtendedTxn, Increment, Key, parse_counter};
use conure_client::{
    AddError, Client, ClientError, CopyOptions, Mirror, MirrorError, Snapshot, UpdateOptions,
};
use futures_util::future::try_join_all;
use serde_json::{Value, json};

use super::{Request, failure, item, record};

pub struct Audited {
    mirror: Mirror,
    first: Snapshot,
    totals: Arc<Mutex<BTreeSet<i64>>>,
}

pub async fn modify(db: &Client, op: &str, request: &Request) -> Result<Value, ClientError> {
    let (key, to) =
        (request.bytes("key"), request.parsed::<String>("to").unwrap_or_default().into_bytes());
    let increment = Increment::by(parse_counter(&request.bytes("value")).unwrap_or(-1)).at_least(0);
    let (ttl, condition) = (
        request.seconds("ttl"),
        request.parsed("revision").map_or(Condition::None, Condition::ModRevision),
    );
    let options =
        CopyOptions::default().overwrite(request.0["overwrite"] == true).only_if(condition);
    match op {
        "add" => db
            .add(&key, ttl.map_or(increment, |ttl| increment.with_ttl(ttl)))
            .await
            .map(|sum| json!(sum.value.to_string()))
            .or_else(crossed),
        "order" => {
            let adds =
                [key, to].map(|key| ExtendedOp::Add { key: Key::new(key).unwrap(), increment });
            let done = db
                .extended_txn(&ExtendedTxn::new(Vec::new(), adds.into(), Vec::new()).unwrap())
                .await;
            done.map(|done| done.results.iter().map(|it| json!(it)["value"].take()).collect())
                .or_else(crossed)
        }
        "buy" => {
            let buy = async |_| {
                db.add(&key, increment)
                    .await
                    .map(|sum| Some(sum.value))
                    .or_else(|error| crossed(error).map(|_| None))
            };
            Ok(json!(try_join_all((0..request.0["count"].as_u64().unwrap()).map(buy)).await?))
        }
        "touch" => Ok(json!(db.touch(&key, ttl.unwrap()).await?.map(|it| record(
            &key,
            Some(&it.bytes),
            it.mod_revision,
            "put"
        )))),
        "copy" => Ok(json!(db.copy(&key, &to, options).await?.revision.to_string())),
        _ => Ok(json!(db.rename(&key, &to, options).await?.revision.to_string())),
    }
}

pub async fn append(db: &Client, request: &Request) -> Result<Value, ClientError> {
    let options = UpdateOptions::default().create(request.0["existing"] != true);
    let options = request.seconds("ttl").map_or(options, |ttl| options.with_ttl(ttl));
    let change = |old: Option<&[u8]>| [old.unwrap_or_default(), &request.bytes("value")].concat();
    let value = db.update_with(&request.bytes("key"), options, change).await?;
    Ok(json!(value.as_deref().map(String::from_utf8_lossy)))
}

/// Returns the response, unless the request is for another operation.
pub async fn execute_on_mirror(
    db: &Client,
    audited: &mut Option<Audited>,
    request: &Request,
) -> Option<Value> {
    let result = match request.0["op"].as_str()? {
        "mirror" => {
            let loaded = db
                .mirror_with_limit(&request.bytes("key"), request.0["count"].as_u64()? as usize)
                .await;
            loaded.map(|mirror| json!(audited.replace(audit(mirror)).is_some()))
        }
        "mirrored" => {
            let Audited { mirror, first, totals } = audited.as_ref()?;
            mirror.wait_for(request.parsed("revision").unwrap_or(0)).await.map(|()| {
                let (current, snapshot) = (mirror.is_current(), mirror.snapshot());
                let (items, changed) = (Vec::from_iter(snapshot.items().map(item)), snapshot.changed_since(first).len());
                json!({ "current": current, "items": items, "changed": changed, "totals": **totals })
            })
        }
        _ => return None,
    };
    Some(match result {
        Ok(result) => json!({ "result": result }),
        Err(MirrorError::Client(error)) => failure(&error),
        Err(MirrorError::TooLarge(_)) => {
            json!({ "error": "mirror_too_large", "applied": "no", "type": "Error" })
        }
        Err(_) => json!({ "error": "unreachable", "applied": "no", "type": "Unavailable" }),
    })
}

fn audit(mut mirror: Mirror) -> Audited {
    let audited =
        Audited { first: mirror.snapshot(), mirror: mirror.clone(), totals: Arc::default() };
    let totals = audited.totals.clone();
    tokio::spawn(async move {
        while let Ok(snapshot) = mirror.changed().await {
            totals
                .lock()
                .unwrap()
                .insert(snapshot.items().filter_map(|it| parse_counter(it.value.as_ref()?)).sum());
        }
    });
    audited
}

fn crossed(error: AddError) -> Result<Value, ClientError> {
    match error {
        AddError::OutOfBounds { key, current, .. } => {
            Ok(json!(format!("{} is {current}", key.escape_ascii())))
        }
        error => Err(error.into()),
    }
}
