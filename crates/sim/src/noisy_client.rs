//! A client that overloads a healthy cluster with writes, and another that must not starve.
//!
//! A simulated store takes no time, so runs with this feature multiply the estimated cost of all writes. Their ordinary load then
//! waits in the write queues too, under all faults.

mod full_link;

use std::cell::Cell;

use conuredb::etcd::proto::{DeleteRangeRequest, RequestOp, TxnRequest, TxnResponse};
use futures_util::future::{join_all, join3};
use tokio::time::Duration;

use crate::client;
use crate::coverage::Condition;
use crate::features::{Choose, Feature};
use crate::grpc::{self, Caller};
use crate::operator::Operator;
use crate::probe::Probe;

/// With this factor, a leader keeps writes of five keys in flight, or one larger write.
pub const COST_FACTOR: u32 = 1_000;

const NOISY_CALLS: u8 = 40;
const FIRST_NOISY_HOST: u8 = 250;
const TXN_PATH: &str = "/etcdserverpb.KV/Txn";

/// The sizes of the writes that compete.
struct Contention {
    noisy_connections: u8,
    noisy_keys: usize,
    quiet_keys: usize,
}

/// In the order of arrival, the quiet write would be the last.
const CHEAP_AMONG_EXPENSIVE: Contention =
    Contention { noisy_connections: 1, noisy_keys: 100, quiet_keys: 1 };

/// The quiet write costs more than all writes of a noisy connection, so by equal shares alone it would be the last.
const EXPENSIVE_AMONG_CHEAP: Contention =
    Contention { noisy_connections: 4, noisy_keys: 12, quiet_keys: 128 };

/// Checks that neither a cheap nor an expensive write starves, and that a full link costs other clients nothing but a short wait.
pub async fn run(operator: &Operator) -> Result<(), String> {
    check_overtaking(operator, CHEAP_AMONG_EXPENSIVE).await?;
    check_overtaking(operator, EXPENSIVE_AMONG_CHEAP).await?;
    full_link::check(operator).await
}

/// Sends all noisy writes at once, and then the quiet one on another connection, which must overtake many of them.
async fn check_overtaking(operator: &Operator, contention: Contention) -> Result<(), String> {
    let Operator { world, findings, features, .. } = operator;
    let Contention { noisy_connections, noisy_keys, quiet_keys } = contention;
    let (names, probe) = (operator.names(), Probe::new(operator, 0));
    let noisy_node = world.random.pick(&names);
    // From a distant node, the quiet write could arrive after all the others are done.
    let quiet_node = if features.has(Feature::SlowLinks) {
        noisy_node.clone()
    } else {
        world.random.pick(&names)
    };
    for node in [&noisy_node, &quiet_node] {
        probe.until("a login", async || probe.status(node).await).await?;
    }
    let noisy_txn = delete_missing_keys(noisy_keys);
    let finished = Cell::new(0);
    let noisy = (0..NOISY_CALLS).map(async |call| {
        let caller =
            Caller { host: FIRST_NOISY_HOST + call % noisy_connections, ..client::admin() };
        let result: Result<TxnResponse, _> =
            grpc::unary(world, &noisy_node, &caller, TXN_PATH, &noisy_txn, Duration::ZERO).await;
        // A refused write has taken nobody's time.
        let is_refused = result.is_err_and(|status| status.is_refusal());
        finished.update(|count| count + u8::from(!is_refused));
    });
    let quiet = async {
        let txn = delete_missing_keys(quiet_keys);
        let delay = Duration::from_millis(1);
        let result: Result<TxnResponse, _> =
            grpc::unary(world, &quiet_node, &client::admin(), TXN_PATH, &txn, delay).await;
        findings.meets(Condition::Overload);
        result.map(|_| finished.get())
    };
    let context = format!(
        "beside a noisy client at {noisy_node}, a write of {quiet_keys} keys at {quiet_node}"
    );
    match join3(join_all(noisy), quiet, probe.read(&quiet_node)).await.1 {
        Ok(preceding) if preceding <= NOISY_CALLS * 3 / 4 => Ok(()),
        Ok(preceding) => {
            Err(format!("{context} waited for {preceding} of its {NOISY_CALLS} writes"))
        }
        Err(status) => Err(format!("{context} failed: {status}")),
    }
}

/// Returns a transaction that has a cost, but changes nothing, so that no quota refuses it.
fn delete_missing_keys(count: usize) -> TxnRequest {
    let delete = |number| RequestOp {
        request_delete_range: Some(DeleteRangeRequest {
            key: format!("noisy/{number}").into(),
            ..Default::default()
        }),
        ..Default::default()
    };
    TxnRequest { success: (0..count).map(delete).collect(), ..Default::default() }
}
