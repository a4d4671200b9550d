//! A bulk load that exceeds the bandwidth between the members, beside a client that writes, reads and renews a lease.

use std::cell::Cell;

use conure_storage::knobs;
use conuredb::etcd::proto::{
    Compare, LeaseKeepAliveRequest, LeaseKeepAliveResponse, RangeRequest, RangeResponse,
    TxnRequest, TxnResponse,
};
use futures_util::future::{join, try_join_all};
use prost::Message;
use tokio::time::{Duration, Instant, sleep};

use super::{COST_FACTOR, FIRST_NOISY_HOST, TXN_PATH, delete_missing_keys};
use crate::client;
use crate::features::Choose;
use crate::grpc::{self, Caller, Status};
use crate::operator::Operator;

const BYTES_PER_SECOND: u32 = 1_000_000;

/// The bytes that the noisy client sends at once. The link needs longer for them than a call may take.
const LOAD_BYTES: usize = 5_000_000;

/// The sizes of its writes. A follower sends the larger ones over a connection of their own.
const WRITE_BYTES: [usize; 2] = [20_000, 45_000];

/// The longest that a call of the quiet client may take, plus this many round trips.
const MAX_QUIET_DELAY: Duration = Duration::from_millis(1_500);
const MAX_QUIET_ROUND_TRIPS: u32 = 4;

/// The number of the field `value` among the targets of a comparison.
const COMPARE_VALUE: i32 = 3;

/// Loads the cluster through one node, which is usually a follower. The quiet client uses the same node.
pub(super) async fn check(operator: &Operator) -> Result<(), String> {
    let world = &operator.world;
    let (node, write_bytes) =
        (world.random.pick(&operator.names()), world.random.pick(&WRITE_BYTES));
    world.trace(format_args!("writes of {write_bytes} bytes at {node} fill the links"));
    // With the raised cost, a follower would forward only one write at a time.
    knobs::change(|knobs| knobs.write_cost_factor = Some(1));
    world.network.set_bandwidth(Some(BYTES_PER_SECOND));
    let is_loaded = Cell::new(true);
    let noisy = async {
        let result = send_load(operator, &node, write_bytes).await;
        is_loaded.set(false);
        result
    };
    let quiet = async {
        while is_loaded.get() {
            sleep(Duration::from_millis(100)).await;
            send_quiet_calls(operator, &node).await?;
        }
        Ok(())
    };
    let (noisy, quiet): (_, Result<(), String>) = join(noisy, quiet).await;
    world.network.set_bandwidth(None);
    knobs::change(|knobs| knobs.write_cost_factor = Some(COST_FACTOR));
    quiet.and(noisy).map_err(|fault| format!("with a full link at {node}, {fault}"))
}

/// Sends the large writes. They may be refused or time out, but some must succeed, and no error may blame the leader.
async fn send_load(operator: &Operator, node: &str, write_bytes: usize) -> Result<(), String> {
    let comparison = Compare {
        key: "noisy/value".into(),
        target: COMPARE_VALUE,
        value: Some(vec![0; write_bytes].into()),
        ..Default::default()
    };
    let txn = TxnRequest { compare: vec![comparison], ..delete_missing_keys(1) };
    let caller = Caller { host: FIRST_NOISY_HOST, ..client::admin() };
    let writes = (0..LOAD_BYTES / write_bytes).map(async |_| {
        let result: Result<TxnResponse, Status> =
            grpc::unary(&operator.world, node, &caller, TXN_PATH, &txn, Duration::ZERO).await;
        match result {
            Err(status) if status.message.contains("leader") => {
                Err(format!("a large write failed: {status}"))
            }
            result => Ok(result),
        }
    });
    let mut results = try_join_all(writes).await?;
    results.sort_by_key(Result::is_err);
    let best = results.swap_remove(0);
    best.map(drop).map_err(|status| format!("all large writes failed: {status}"))
}

async fn send_quiet_calls(operator: &Operator, node: &str) -> Result<(), String> {
    let range = RangeRequest { key: "noisy/value".into(), ..Default::default() };
    // The renewal of a missing lease takes the same way as any other.
    let renewal = LeaseKeepAliveRequest { id: i64::MAX };
    let (txn, keep_alive) = (delete_missing_keys(1), "/etcdserverpb.Lease/LeaseKeepAlive");
    call_quietly::<TxnResponse>(operator, node, TXN_PATH, &txn).await?;
    call_quietly::<LeaseKeepAliveResponse>(operator, node, keep_alive, &renewal).await?;
    call_quietly::<RangeResponse>(operator, node, "/etcdserverpb.KV/Range", &range).await
}

async fn call_quietly<A: Message + Default>(
    operator: &Operator,
    node: &str,
    path: &str,
    request: &impl Message,
) -> Result<(), String> {
    let (world, began) = (&operator.world, Instant::now());
    let result =
        grpc::unary::<A>(world, node, &client::admin(), path, request, Duration::ZERO).await;
    result.map_err(|status| format!("{path} of another client failed: {status}"))?;
    let limit = MAX_QUIET_DELAY + MAX_QUIET_ROUND_TRIPS * world.network.longest_round_trip();
    if began.elapsed() > limit {
        return Err(format!("{path} of another client took {:?}", began.elapsed()));
    }
    Ok(())
}
