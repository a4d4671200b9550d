//! A client that overloads a healthy cluster with expensive writes, and another that must not starve.
//!
//! A simulated store takes no time, so runs with this feature multiply the estimated cost of all writes. Their ordinary load then
//! waits in the write queues too, under all faults.

use std::cell::Cell;

use conuredb::etcd::proto::{
    DeleteRangeRequest, DeleteRangeResponse, RequestOp, TxnRequest, TxnResponse,
};
use futures_util::future::{join_all, join3};
use tokio::time::Duration;

use crate::client;
use crate::coverage::Condition;
use crate::features::{Choose, Feature};
use crate::grpc::{self, Caller};
use crate::operator::Operator;
use crate::probe::Probe;

/// With this factor, a leader keeps five small writes in flight, or one of the noisy client's.
pub const COST_FACTOR: u32 = 1_000;

const NOISY_CALLS: usize = 40;
const KEYS_PER_CALL: usize = 100;

/// Sends all expensive writes at once, and then a cheap one on another connection, which must overtake many of them.
pub async fn run(operator: &Operator) -> Result<(), String> {
    let Operator { world, findings, features, .. } = operator;
    let (names, probe) = (operator.names(), Probe::new(operator, 0));
    let noisy_node = world.random.pick(&names);
    // From a distant node, the cheap write could arrive after all the others are done.
    let quiet_node = match features.has(Feature::SlowLinks) {
        true => noisy_node.clone(),
        false => world.random.pick(&names),
    };
    for node in [&noisy_node, &quiet_node] {
        probe.until("a login", async || probe.status(node).await).await?;
    }
    // The keys do not exist, so that a quota refuses nothing.
    let delete =
        |number| DeleteRangeRequest { key: format!("noisy/{number}").into(), ..Default::default() };
    let deletes = (0..KEYS_PER_CALL).map(|number| RequestOp {
        request_delete_range: Some(delete(number)),
        ..Default::default()
    });
    let txn = TxnRequest { success: deletes.collect(), ..Default::default() };
    let (noisy_caller, finished) = (Caller { host: 250, ..client::admin() }, Cell::new(0));
    let noisy = (0..NOISY_CALLS).map(async |_| {
        let path = "/etcdserverpb.KV/Txn";
        let _: Result<TxnResponse, _> =
            grpc::unary(world, &noisy_node, &noisy_caller, path, &txn, Duration::ZERO).await;
        finished.update(|count| count + 1);
    });
    let quiet = async {
        let (path, delay) = ("/etcdserverpb.KV/DeleteRange", Duration::from_millis(1));
        let result: Result<DeleteRangeResponse, _> =
            grpc::unary(world, &quiet_node, &client::admin(), path, &delete(0), delay).await;
        findings.meets(Condition::Overload);
        result.map(|_| finished.get())
    };
    let context = format!("beside a noisy client at {noisy_node}, a write at {quiet_node}");
    match join3(join_all(noisy), quiet, probe.read(&quiet_node)).await.1 {
        Ok(preceding) if preceding <= NOISY_CALLS * 3 / 4 => Ok(()),
        Ok(preceding) => {
            Err(format!("{context} waited for {preceding} of its {NOISY_CALLS} writes"))
        }
        Err(status) => Err(format!("{context} failed: {status}")),
    }
}
