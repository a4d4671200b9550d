//! Sending a [`crate::types::Txn`], and its JSON encoding.

use reqwest::Method;
use serde_json::{Value, json};

use super::Client;
use super::call::{Call, Retry};
use super::error::ClientError;
use crate::api::item::{Entry, text_or_base64};
use crate::api::txn::TxnDone;
use crate::types::{Compare, KeyRange, Lifetime, Operand, Txn, TxnOp};

impl Client {
    /// Executes a transaction atomically.
    ///
    /// The request carries an idempotency key. Transient failures are retried until the client's timeout, and the
    /// transaction is applied at most once. A false comparison is not an error: the failure branch runs and `succeeded`
    /// is `false`.
    ///
    /// # Errors
    ///
    /// Refused with `too_many_ops` if the transaction exceeds the server's limit, and with `lease_not_found` if a put
    /// names a lease that does not exist. After any error, [`ClientError::applied`] reports whether the transaction may
    /// have taken effect.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use conure_client::types::{Compare, Key, KeyRange, Lifetime, Operand, Relation, Txn, TxnOp};
    ///
    /// # async fn example(client: conure_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// // Move a job from one key to another, unless another client has already done so.
    /// let (queued, running) = (Key::new("queued/1")?, Key::new("running/1")?);
    /// let is_queued = Compare { key: queued.clone(), is: Relation::Equal, to: Operand::Exists(true) };
    /// let operations = vec![
    ///     TxnOp::Delete { range: KeyRange::only(&queued) },
    ///     TxnOp::Put { key: running, value: "worker-7".into(), lifetime: Lifetime::Unbounded },
    /// ];
    /// let result = client.txn(&Txn::new(vec![is_queued], operations, Vec::new())?).await?;
    /// println!("claimed: {}", result.succeeded);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn txn(&self, txn: &Txn) -> Result<TxnDone, ClientError> {
        self.txn_keeping_expiry(txn, &[]).await
    }

    /// Like [`Client::txn`], but the puts at these indexes of [`Txn::operations`] ignore their `lifetime`, and keep the
    /// expiry time or lease of their keys.
    ///
    /// # Errors
    ///
    /// Refused while a member is older than release 0.5. Other errors are the same as for `txn`.
    ///
    /// # Panics
    ///
    /// Panics if an index is out of range.
    pub async fn txn_keeping_expiry(
        &self,
        txn: &Txn,
        puts: &[usize],
    ) -> Result<TxnDone, ClientError> {
        let mut document = txn_document(txn);
        for &index in puts {
            let put = match index.checked_sub(txn.branch(true).len()) {
                None => &mut document["success"][index],
                Some(index) => &mut document["failure"][index],
            };
            put["ttl"] = "keep".into();
            put.as_object_mut().and_then(|fields| fields.remove("lease"));
        }
        let (method, body) = (Method::POST, document.to_string().into());
        let call = Call { method, body, retry: Retry::Always, ..Call::get("/txn") };
        self.write(call.header(reqwest::header::CONTENT_TYPE, "application/json")).await?.json()
    }
}

/// Encodes `txn` as the JSON body of `POST /txn`.
pub fn txn_document(txn: &Txn) -> Value {
    let branch = |succeeded| txn.branch(succeeded).iter().map(operation).collect::<Vec<_>>();
    json!({
        "compare": txn.compare().iter().map(comparison).collect::<Vec<_>>(),
        "success": branch(true),
        "failure": branch(false),
    })
}

fn comparison(compare: &Compare) -> Value {
    let mut entry = Entry::of_key(compare.key.as_bytes());
    match &compare.to {
        Operand::Value(value) => entry = entry.with_value(value),
        Operand::Version(version) => entry.version = Some(*version),
        Operand::CreateRevision(revision) => entry.create_revision = Some(*revision),
        Operand::ModRevision(revision) => entry.mod_revision = Some(*revision),
        Operand::Exists(_) => {}
    }
    let mut object = json!(entry);
    object["is"] = compare.is.name().into();
    if let Operand::Exists(exists) = &compare.to {
        object["exists"] = (*exists).into();
    }
    object
}

fn operation(operation: &TxnOp) -> Value {
    let (name, mut object) = match operation {
        TxnOp::Put { key, value, lifetime } => {
            let mut put = json!(Entry::of_key(key.as_bytes()).with_value(value));
            match lifetime {
                Lifetime::Unbounded => {}
                Lifetime::Ttl { ms } => put["ttl"] = format!("{ms}ms").into(),
                Lifetime::Lease(id) => put["lease"] = id.to_string().into(),
            }
            ("put", put)
        }
        TxnOp::Get { key } => ("get", json!(Entry::of_key(key.as_bytes()))),
        TxnOp::Range { range, limit, reverse, keys_only } => {
            let mut object = bounds(range);
            object["limit"] = (*limit).into();
            object["reverse"] = (*reverse).into();
            object["keys_only"] = (*keys_only).into();
            ("range", object)
        }
        TxnOp::Delete { range } => ("delete", bounds(range)),
    };
    object["op"] = name.into();
    object
}

fn bounds(range: &KeyRange) -> Value {
    let mut object = json!({});
    for (name, bound) in [("start", Some(&range.start)), ("end", range.end.as_ref())] {
        match bound.map(|bound| text_or_base64(bound)) {
            Some((Some(text), _)) => object[name] = text.into(),
            Some((_, base64)) => object[format!("{name}_base64")] = base64.into(),
            None => {}
        }
    }
    object
}
