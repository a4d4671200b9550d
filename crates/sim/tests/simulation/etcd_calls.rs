//! Calls of the etcd API that outlast their timeout or their caller's access.

use conure_simulation::client::{get, transfer, wait_for};
use conure_simulation::grpc::{Caller, Status, unary};
use conure_simulation::world::World;
use conure_storage::knobs;
use conuredb::etcd::proto::{
    LeaseGrantRequest, LeaseLeasesRequest, LeaseTimeToLiveRequest, LockRequest, PutRequest,
};
use futures_util::future::join_all;
use prost::Message;
use tokio::time::{Duration, Instant, sleep, timeout};

use super::{add_first_user, start_two_nodes};

/// The time between the headers of a call and its message.
const DELAY: Duration = Duration::from_millis(500);

async fn call(world: &World, path: &str, request: impl Message) -> Result<(), Status> {
    unary(world, "n1", &Caller { authorization: String::new(), host: 1 }, path, &request, DELAY)
        .await
}

async fn lock(world: &World, lease: i64) -> Result<(), Status> {
    call(world, "/etcdserverpb.Lease/LeaseGrant", LeaseGrantRequest { ttl: 600, id: lease })
        .await?;
    call(world, "/v3lockpb.Lock/Lock", LockRequest { name: "lock".into(), lease }).await
}

#[test]
fn waiter_leaves_the_queue_at_the_timeout_of_its_call() {
    World::run(1, |world| async move {
        start_two_nodes(&world).await;
        lock(&world, 1).await.unwrap();
        assert_eq!(lock(&world, 2).await.unwrap_err().message, "context deadline exceeded");
        let is_gone =
            async |world: &World| get(world, "n1", "lock/2").await.ok().filter(Option::is_none);
        wait_for(&world, "the waiter to leave", is_gone).await;
    });
}

#[test]
fn cancelled_write_is_withdrawn_from_the_queue_of_the_leader() {
    World::run(1, |world| async move {
        start_two_nodes(&world).await;
        // The leader then keeps one write in flight.
        knobs::change(|knobs| knobs.write_cost_factor = Some(10_000));
        let put = async |node, key: &'static str, after_ms| {
            sleep(Duration::from_millis(after_ms)).await;
            let (caller, path) =
                (Caller { authorization: String::new(), host: 1 }, "/etcdserverpb.KV/Put");
            let request = PutRequest { key: key.into(), ..Default::default() };
            unary::<()>(&world, node, &caller, path, &request, Duration::ZERO).await.unwrap();
        };
        put("n2", "first", 0).await;
        world.stall_store("n1", Instant::now() + DELAY);
        let cancelled = timeout(DELAY / 2, put("n2", "cancelled", 50));
        let ((), cancelled, ()) =
            tokio::join!(put("n1", "slow", 0), cancelled, put("n2", "last", 100));
        assert!(cancelled.is_err() && get(&world, "n1", "last").await.unwrap().is_some());
        assert_eq!(get(&world, "n1", "cancelled").await.unwrap(), None);
    });
}

#[test]
fn new_leader_does_not_keep_the_limit_of_a_follower() {
    World::run(1, |world| async move {
        start_two_nodes(&world).await;
        // A leader then keeps one write in flight, and a follower all of them.
        knobs::change(|knobs| knobs.write_cost_factor = Some(10_000));
        let put = async || {
            let request = PutRequest { key: "k".into(), ..Default::default() };
            let caller = Caller { authorization: String::new(), host: 1 };
            let path = "/etcdserverpb.KV/Put";
            unary::<()>(&world, "n2", &caller, path, &request, Duration::ZERO).await.unwrap();
        };
        put().await;
        transfer(&world, "n1", "n2").await.unwrap();
        world.stall_store("n2", Instant::now() + DELAY);
        let count_proposals = async {
            sleep(DELAY / 2).await;
            world.metrics("n2").unwrap().proposals_pending.get()
        };
        let (_, proposals) = tokio::join!(join_all((0..20).map(|_| put())), count_proposals);
        assert_eq!(proposals, 1);
    });
}

#[test]
fn reads_of_leases_fail_if_authentication_is_enabled_meanwhile() {
    World::run(1, |world| async move {
        start_two_nodes(&world).await;
        lock(&world, 1).await.unwrap();
        let (one, all, _) = tokio::join!(
            call(
                &world,
                "/etcdserverpb.Lease/LeaseTimeToLive",
                LeaseTimeToLiveRequest { id: 1, keys: true }
            ),
            call(&world, "/etcdserverpb.Lease/LeaseLeases", LeaseLeasesRequest {}),
            async {
                sleep(DELAY / 2).await;
                add_first_user(&world, "n1").await.unwrap()
            },
        );
        assert!(one.is_err() && all.is_err(), "{one:?}, {all:?}");
    });
}
