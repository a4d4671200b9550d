//! The outcome that a write reports when it times out.

use std::time::Duration;

use conure_harness::{with_growing_timeout, within};
use conuredb::client::Applied;
use conuredb::types::Condition;

use crate::client::client_with;
use crate::harness::scripted::{Response, Server, dead_url};

/// The delay before the server refuses a write, imitating a node without a quorum.
const REFUSAL_TIME: Duration = Duration::from_millis(800);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[allow(clippy::disallowed_methods, reason = "the script is synchronous and must be slow")]
async fn slowly_refused_write_reports_not_applied() {
    with_growing_timeout(REFUSAL_TIME, async |refusal_time| {
        let server = Server::start(move |_| {
            tokio::task::block_in_place(|| std::thread::sleep(refusal_time));
            Response::problem(503, "no_leader", "no")
        })
        .await;
        let dead = dead_url().await;
        let client = client_with(&[&dead, &server.url], |options| {
            options.timeout = refusal_time * 11 / 4;
        });
        let put = client.put(b"k", "v", Condition::None);
        let error = within(client.timeout(), "the last refusal", put).await?.unwrap_err();
        assert!(error.is_code("no_leader") && error.applied() == Applied::No, "{error}");
        Ok(())
    })
    .await;
}
