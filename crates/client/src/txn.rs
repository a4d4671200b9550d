//! Sending a [`crate::types::Txn`], and its JSON encoding.

use std::sync::LazyLock;

use base64::Engine;
use reqwest::Method;
use serde_json::{Value, json};

use super::Client;
use super::call::{Call, Retry};
use super::error::ClientError;
use super::modify::{AddError, increment_fields};
use crate::api::item::BASE64;
use crate::api::txn::{ExtendedTxnDone, TxnDone};
use crate::types::{Compare, ExtendedTxn, Key, KeyRange, Lifetime, Operand, PutRule, Txn, TxnOp};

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
    /// The same as for `txn`.
    ///
    /// # Panics
    ///
    /// Panics if an index is out of range.
    pub async fn txn_keeping_expiry(
        &self,
        txn: &Txn,
        puts: &[usize],
    ) -> Result<TxnDone, ClientError> {
        self.write(txn_call(&ExtendedTxn::keeping_expiry(txn.clone(), puts.iter().copied())))
            .await?
            .json()
    }

    /// Like [`Client::txn`], for a transaction that may contain adds.
    ///
    /// # Errors
    ///
    /// If an add fails as in [`Client::add`], nothing is written. Other errors are the same as for `txn`.
    pub async fn extended_txn(&self, txn: &ExtendedTxn) -> Result<ExtendedTxnDone, AddError> {
        Ok(self.write_adds(txn_call(txn)).await?.json()?)
    }
}

fn txn_call(extended: &ExtendedTxn) -> Call {
    let mut document = txn_document(&extended.txn);
    for (index, rule) in &extended.rules {
        let (branch, index) = extended.locate(*index);
        let fields = document[branch][index].as_object_mut().expect("an operation is an object");
        if let PutRule::Add(increment) = rule {
            fields["op"] = "add".into();
            fields.remove("value");
            fields.extend(
                increment_fields("delta", *increment)
                    .map(|(name, text)| (name.into(), text.into())),
            );
        } else {
            fields.remove("lease");
            fields.insert("ttl".into(), "keep".into());
        }
    }
    let (method, body) = (Method::POST, document.to_string().into());
    Call { method, body, retry: Retry::Always, ..Call::get("/txn") }
        .header(reqwest::header::CONTENT_TYPE, "application/json")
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
    let mut object = object_with_key(&compare.key);
    match &compare.to {
        Operand::Value(value) => set_bytes(&mut object, "value", value),
        Operand::Version(version) => object["version"] = (*version).into(),
        Operand::CreateRevision(revision) => object["create_revision"] = (*revision).into(),
        Operand::ModRevision(revision) => object["mod_revision"] = (*revision).into(),
        Operand::Exists(exists) => object["exists"] = (*exists).into(),
    }
    object["is"] = compare.is.name().into();
    object
}

fn operation(operation: &TxnOp) -> Value {
    let (name, mut object) = match operation {
        TxnOp::Put { key, value, lifetime } => {
            let mut put = object_with_key(key);
            set_bytes(&mut put, "value", value);
            match lifetime {
                Lifetime::Unbounded => {}
                Lifetime::Ttl { ms } => put["ttl"] = format!("{ms}ms").into(),
                Lifetime::Lease(id) => put["lease"] = id.to_string().into(),
            }
            ("put", put)
        }
        TxnOp::Get { key } => ("get", object_with_key(key)),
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
    set_bytes(&mut object, "start", &range.start);
    if let Some(end) = &range.end {
        set_bytes(&mut object, "end", end);
    }
    object
}

fn object_with_key(key: &Key) -> Value {
    let mut object = json!({});
    set_bytes(&mut object, "key", key.as_bytes());
    object
}

/// Sets the field `name` or its base64 form, whichever is shorter. Servers and proxies limit the encoded body, and binary
/// data that happens to be UTF-8, such as a sparse bitmap, is up to six times as long when it is escaped.
fn set_bytes(object: &mut Value, name: &str, bytes: &[u8]) {
    const SUFFIX: &str = "_base64";
    let base64_len = SUFFIX.len() + bytes.len().div_ceil(3) * 4;
    match std::str::from_utf8(bytes) {
        Ok(text) if escaped_len(text) <= base64_len => object[name] = text.into(),
        _ => object[format!("{name}{SUFFIX}")] = BASE64.encode(bytes).into(),
    }
}

/// Returns the length of `text` inside a JSON string (RFC 8259, section 7).
fn escaped_len(text: &str) -> usize {
    // A table is several times faster than a match on each byte.
    static LENGTHS: LazyLock<[u8; 256]> = LazyLock::new(|| {
        std::array::from_fn(|byte| match byte as u8 {
            b'"' | b'\\' | b'\x08' | b'\x0c' | b'\n' | b'\r' | b'\t' => 2,
            ..b' ' => 6,
            _ => 1,
        })
    });
    let lengths = &*LENGTHS;
    text.bytes().map(|byte| usize::from(lengths[usize::from(byte)])).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_take_the_shorter_encoding() {
        let encoded_len = |object: &Value| object.to_string().len();
        for character in '\0'..='\u{ff}' {
            for (count, letters) in [(0, 0), (1, 1), (100, 0), (100, 100), (100, 1_000)] {
                let text = character.to_string().repeat(count) + &"a".repeat(letters);
                let forms =
                    [json!({ "value": text }), json!({ "value_base64": BASE64.encode(&text) })];
                let mut object = json!({});
                set_bytes(&mut object, "value", text.as_bytes());
                assert_eq!(Some(object), forms.into_iter().min_by_key(encoded_len));
            }
        }
    }
}
