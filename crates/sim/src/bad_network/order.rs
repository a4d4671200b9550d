//! The check that the writes of a sequential connection apply in order, even if its client gives up on some.

use conuredb::etcd::proto::{PutRequest, PutResponse};
use tokio::time::{Duration, sleep, timeout};

use crate::client;
use crate::features::Choose;
use crate::grpc::{self, Caller, Status};
use crate::operator::Operator;
use crate::probe::{PREFIX, Probe};
use crate::reference::Reference;

const WRITES: u8 = 8;

/// A follower sends the larger ones over a connection of their own. The largest outlasts the timeout of a call on a narrow link.
const VALUE_BYTES: [usize; 4] = [10, 10, 60_000, 400_000];

/// The times after which the client gives up. With the last, it waits for the node's response or error.
const WAITS_MS: [u64; 3] = [20, 200, 60_000];

/// The time in which a narrow link carries everything that was abandoned.
const DRAIN_TIME: Duration = Duration::from_secs(40);

/// Writes rising numbers to one key through one connection. The stored number must never fall.
pub(super) async fn check(operator: &Operator, reference: &Reference) -> Result<(), String> {
    let (world, key) = (&operator.world, format!("{PREFIX}ordered"));
    let (node, probe) = (world.random.pick(&operator.names()), Probe::new(operator, 0));
    let first = reference.model().revision();
    for number in 0..WRITES {
        probe.until("a login", async || probe.status(&node).await).await?;
        let value = vec![number; world.random.pick(&VALUE_BYTES)];
        let request =
            PutRequest { key: key.clone().into(), value: value.into(), ..Default::default() };
        // The node identifies a connection by the address of its client.
        let caller = Caller { host: 249, ..client::admin() };
        let call =
            grpc::unary(world, &node, &caller, "/etcdserverpb.KV/Put", &request, Duration::ZERO);
        let result: Result<Result<PutResponse, Status>, _> =
            timeout(Duration::from_millis(world.random.pick(&WAITS_MS)), call).await;
        let (len_bytes, result) = (request.value.len(), result.map(|it| it.map(drop)));
        world.trace(format_args!("write {number} of {len_bytes} bytes at {node}: {result:?}"));
        if world.random.one_in(12) {
            let _ = client::transfer(world, &node, &world.random.pick(&operator.names())).await;
        }
        // Each call has a pipe of its own, so the node must see the end of this one first.
        sleep(Duration::from_millis(1)).await;
    }
    sleep(DRAIN_TIME).await;
    let mut numbers = Vec::new();
    for revision in first..=reference.model().revision() {
        numbers.extend(reference.state_at(revision)?.get(key.as_bytes()).map(|it| it.value[0]));
    }
    operator.findings.record_coverage("order_of_connection_checked");
    numbers.dedup();
    if numbers.is_sorted() {
        return Ok(());
    }
    Err(format!("the writes of one connection to {node} were applied in the order {numbers:?}"))
}
