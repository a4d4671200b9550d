//! Increments of one contended key. Every acknowledged increment must return a sum of its own, without gaps.

use conuredb::etcd::proto::{Compare, PutRequest, RangeRequest, RequestOp, TxnRequest};
use conuredb::types::parse_counter;

use super::client::Client;
use super::error::ClientError;
use super::grpc::Connection;
use super::http::Response;

/// It sorts before the keys of the other workloads, so their scans do not see it.
pub const KEY: &str = "0-counter";

/// Adds 1 and returns the sum. `last` is the value that this client has seen last.
pub async fn increment(client: &mut Client, last: i64) -> Result<i64, ClientError> {
    match client {
        Client::Http(client) => {
            let body = client.send("POST", &format!("/kv?key={KEY}&add=1"), b"").await?;
            parse_counter(&body)
                .ok_or_else(|| client.unexpected_response(Response { status: 200, body }))
        }
        Client::Grpc(connection) => compare_and_swap(connection, last).await,
    }
}

/// Fails unless the sums of a round are consecutive numbers.
pub fn check(mut sums: Vec<i64>) -> Result<(), String> {
    sums.sort_unstable();
    let wrong = sums.windows(2).find(|pair| pair[1] != pair[0] + 1);
    wrong.map_or(Ok(()), |pair| Err(format!("the sum after {} was {}", pair[0], pair[1])))
}

/// Takes one request per attempt, because a failed one returns the current value. That always equals the key's version.
async fn compare_and_swap(connection: &Connection, mut current: i64) -> Result<i64, ClientError> {
    loop {
        let put = PutRequest {
            key: KEY.into(),
            value: (current + 1).to_string().into(),
            ..Default::default()
        };
        let read = RangeRequest { key: KEY.into(), ..Default::default() };
        let request = TxnRequest {
            compare: vec![Compare {
                key: KEY.into(),
                version: Some(current),
                ..Default::default()
            }],
            success: vec![RequestOp { request_put: Some(put), ..Default::default() }],
            failure: vec![RequestOp { request_range: Some(read), ..Default::default() }],
        };
        let response = connection.txn(&request).await?;
        if response.succeeded {
            return Ok(current + 1);
        }
        let found =
            response.responses.first().and_then(|it| it.response_range.as_ref()?.kvs.first());
        current = found.ok_or_else(|| connection.protocol_error("the counter is missing"))?.version;
    }
}
