//! Sending a write with either kind of client, and classifying the result.

use bytes::Bytes;
use conure_simulation::recorder::SendResult;
use conuredb::client::{
    Applied, Client as RetryingClient, ClientError, Item, TxnDone, TxnOpResult, Written,
    txn_document,
};
use conuredb::types::{Condition, Expiry, Key, Operation, Outcome, Record, Revision, TxnResult};
use rand::RngExt;
use reqwest::Method;

use super::{Client, Workload};
use crate::http::{Reply, SendError};

/// The number of attempts for a plain client's write with an idempotency key.
const ATTEMPTS: u32 = 3;

impl Workload {
    pub(super) async fn send(
        &self,
        client: &mut Client,
        context: &str,
        operation: &Operation,
    ) -> SendResult {
        let sent = match client.retrying.clone() {
            Some(retrying) => send_until_known(&retrying, operation).await,
            None => None,
        };
        match sent {
            None => self.send_plain(client, context, operation).await,
            Some(Ok(outcome)) => SendResult::Completed(outcome),
            Some(Err(error)) => {
                if error.problem().is_some_and(|problem| is_unexpected(problem.status)) {
                    self.findings.violation(format_args!("{context}: {error}"));
                }
                match error.applied() {
                    Applied::No => SendResult::Refused,
                    Applied::Unknown => SendResult::Unknown,
                }
            }
        }
    }

    async fn send_plain(
        &self,
        client: &mut Client,
        context: &str,
        operation: &Operation,
    ) -> SendResult {
        let mut headers = vec![("accept", "application/json".to_owned())];
        let mut attempts = 1;
        if client.rng.random_range(0..3) > 0 {
            client.sequence += 1;
            headers.push(("idempotency-key", format!("{}:{}", client.session, client.sequence)));
            attempts = ATTEMPTS;
        }
        let (method, path, value, condition) = match operation {
            Operation::Put { key, value, condition, .. } => {
                (Method::PUT, format!("/kv/{key}"), value.clone(), *condition)
            }
            Operation::Delete { key, condition } => {
                (Method::DELETE, format!("/kv/{key}"), Bytes::new(), *condition)
            }
            Operation::Txn(txn) => {
                let document = Bytes::from(txn_document(txn).to_string());
                (Method::POST, "/txn".to_owned(), document, Condition::None)
            }
            other => unreachable!("soak clients never send {other:?}"),
        };
        match condition {
            Condition::None => {}
            Condition::Absent => headers.push(("if-none-match", "*".to_owned())),
            Condition::Present => headers.push(("if-match", "*".to_owned())),
            Condition::ModRevision(revision) => {
                headers.push(("if-match", format!("\"{revision}\"")))
            }
        }
        let mut is_unknown = false;
        for _ in 0..attempts {
            let url = format!("{}{path}", self.endpoints[self.random_node(client)].url);
            match client.http.send(method.clone(), url, &headers, value.clone()).await {
                Ok(reply) => match self.plain_outcome(context, operation, &reply) {
                    Some(outcome) => return SendResult::Completed(outcome),
                    None if reply.was_refused() => {}
                    None => is_unknown = true,
                },
                Err(SendError::NotSent) => {}
                Err(SendError::NoResponse) => is_unknown = true,
            }
        }
        match is_unknown {
            true => SendResult::Unknown,
            false => SendResult::Refused,
        }
    }

    /// Converts a response to the write's outcome. Returns `None` if the write was refused or its outcome is unknown.
    fn plain_outcome(
        &self,
        context: &str,
        operation: &Operation,
        reply: &Reply,
    ) -> Option<Outcome> {
        match (reply.status, operation) {
            (200, Operation::Put { .. }) => {
                serde_json::from_slice(&reply.body).ok().map(put_outcome)
            }
            (200, Operation::Delete { .. }) => {
                let existed = reply.numeric_header("x-conure-deleted") == Some(1);
                Some(delete_outcome(existed, reply.numeric_header("x-conure-revision")))
            }
            (200, Operation::Txn(_)) => match serde_json::from_slice(&reply.body) {
                Ok(response) => Some(txn_outcome(response)),
                Err(error) => {
                    self.findings.violation(format_args!(
                        "{context}: failed to parse the response ({error}): {}",
                        reply.text()
                    ));
                    None
                }
            },
            (412, Operation::Put { .. } | Operation::Delete { .. }) => {
                let current = reply.json()["current_revision"].as_u64();
                let revision = reply.numeric_header("x-conure-revision").unwrap_or_default();
                Some(Outcome::ConditionFailed { current, revision })
            }
            (status, _) => {
                if is_unexpected(status) {
                    self.findings.violation(format_args!(
                        "{context}: unexpected status {status}: {}",
                        reply.text()
                    ));
                }
                None
            }
        }
    }
}

/// Sends a write with the Rust client. Returns `None` for operations that are sent as plain requests.
async fn send_until_known(
    client: &RetryingClient,
    operation: &Operation,
) -> Option<Result<Outcome, ClientError>> {
    Some(match operation {
        Operation::Put { key, value, condition: Condition::None, .. } => {
            client.put(key.as_bytes(), value.clone(), Condition::None).await.map(put_outcome)
        }
        Operation::Delete { key, condition: Condition::None } => {
            let response = client.delete(key.as_bytes(), Condition::None).await;
            response.map(|response| delete_outcome(response.existed, response.revision))
        }
        Operation::Txn(txn) => client.txn(txn).await.map(txn_outcome),
        _ => return None,
    })
}

/// Returns whether no fault can explain this status. The requests are valid, so the only legitimate errors are 408, 429
/// and 5xx.
fn is_unexpected(status: u16) -> bool {
    (400..500).contains(&status) && !matches!(status, 408 | 429)
}

fn put_outcome(Written { revision, create_revision, version }: Written) -> Outcome {
    Outcome::Put { revision, create_revision, version }
}

fn delete_outcome(existed: bool, revision: Option<Revision>) -> Outcome {
    Outcome::Deleted { count: existed.into(), revision: revision.unwrap_or_default() }
}

fn txn_outcome(TxnDone { succeeded, revision, results }: TxnDone) -> Outcome {
    let found = |items: Vec<Item>, has_more| {
        let items = items.into_iter().map(to_record).collect();
        TxnResult::Found { items, has_more }
    };
    let result = |op_result| match op_result {
        TxnOpResult::Put { create_revision, version } => {
            TxnResult::Put { create_revision, version }
        }
        TxnOpResult::Delete { deleted } => TxnResult::Deleted { count: deleted },
        TxnOpResult::Get { forgotten: true, .. } | TxnOpResult::Range { forgotten: true, .. } => {
            TxnResult::Forgotten
        }
        TxnOpResult::Get { item, too_large, .. } => found(item.into_iter().collect(), too_large),
        TxnOpResult::Range { items, more, .. } => found(items, more),
    };
    Outcome::Txn { succeeded, revision, results: results.into_iter().map(result).collect() }
}

pub(super) fn to_record(item: Item) -> (Key, Record) {
    let end = match (item.expires_at_ms, item.lease) {
        (Some(ms), _) => Expiry::At { ms },
        (None, Some(lease)) => Expiry::WithLease(lease),
        (None, None) => Expiry::Never,
    };
    let record = Record {
        create_revision: item.create_revision,
        mod_revision: item.mod_revision,
        version: item.version,
        end,
        value: item.value.unwrap_or_default(),
        ..Record::default()
    };
    (Key::new(item.key).expect("a stored key is valid"), record)
}
