use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use super::*;
use crate::actors::admission::{ConnectionId, Path};
use crate::types::{Condition, Key, KeyRange, LeaseId, Lifetime, Txn, TxnOp};

const TIMEOUT: Duration = Duration::from_secs(5);
/// The size of a value whose put exceeds the limit of a leader by itself.
const HUGE_BYTES: usize = 8 << 20;

type Entering = BoxFuture<'static, Result<WritePermit, NoPermit>>;

fn put(len_bytes: usize) -> Operation {
    let (key, value) = (Key::new("key").unwrap(), vec![0; len_bytes].into());
    Operation::Put { key, value, condition: Condition::None, lifetime: Lifetime::Unbounded }
}

fn expensive() -> Operation {
    // Without a store, a range counts as 1,000 keys, whose deletion takes 2 ms.
    let deletes = vec![TxnOp::Delete { range: KeyRange::prefix("old/") }; 128];
    Operation::Txn(Txn::new(Vec::new(), deletes, Vec::new()).unwrap())
}

fn renewal() -> Operation {
    Operation::LeaseKeepAlive { id: LeaseId::new(1).unwrap() }
}

struct Fixture {
    queue: Arc<WriteQueue>,
    capacity: Option<Capacity>,
}

impl Fixture {
    fn new(in_flight: usize, total: usize, reserve: usize) -> Fixture {
        Fixture { queue: Arc::default(), capacity: Some(Capacity { in_flight, total, reserve }) }
    }

    /// Returns the result if there is one at once, and otherwise the future of the waiting write.
    fn enter(
        &self,
        user: &str,
        connection: u64,
        operation: Operation,
    ) -> Result<Result<WritePermit, NoPermit>, Entering> {
        let client = ClientId::new(Some(user), ConnectionId(connection));
        let (queue, capacity, deadline) =
            (self.queue.clone(), self.capacity, Instant::now() + TIMEOUT);
        let mut entering =
            async move { queue.enter(&operation, || client, capacity, deadline).await }.boxed();
        (&mut entering).now_or_never().ok_or(entering)
    }

    fn start(&self, operation: Operation) -> WritePermit {
        self.enter("first", 0, operation).ok().expect("the write waits").unwrap()
    }

    fn queue(&self, user: &str, connection: u64, operation: Operation) -> Entering {
        self.enter(user, connection, operation).err().expect("the write does not wait")
    }

    fn assert_idle(&self) {
        let lane = self.queue.lane(false);
        assert!(lane.waiting.peek().is_none() && lane.cost_in_flight.is_zero());
        assert!(lane.forwarding_cost_in_flight.is_zero());
        assert_eq!([lane.windowed_bytes_in_flight, lane.bytes_at_leader], [0; 2]);
        let counts = [lane.own_in_flight, lane.own_total, lane.reserve_in_use];
        assert_eq!((lane.shares.total(), counts), (0, [0; 3]));
    }
}

#[tokio::test(start_paused = true)]
async fn users_share_equally_whatever_their_connections() {
    let fixture = Fixture::new(1, 100, 0);
    let mut running = fixture.start(put(1));
    let clients = [1, 1, 2, 2, 3, 3].map(|connection| ("noisy", connection));
    let mut waiting = Vec::from_iter(
        (clients.into_iter().chain([("quiet", 4); 2]))
            .map(|(user, connection)| (connection, fixture.queue(user, connection, put(1)))),
    );
    for expected in [1, 4, 2, 4, 3, 1, 2, 3] {
        drop(running);
        let position = waiting.iter().position(|(connection, _)| *connection == expected).unwrap();
        running = waiting.remove(position).1.now_or_never().expect("another went first").unwrap();
    }
    drop(running);
    fixture.assert_idle();
}

#[tokio::test(start_paused = true)]
async fn renewals_wait_only_for_each_other() {
    let fixture = Fixture::new(1, 100, 0);
    let _running = [fixture.start(put(HUGE_BYTES)), fixture.start(renewal())];
    let _waiting = [fixture.queue("noisy", 1, put(1)), fixture.queue("quiet", 2, renewal())];
    tokio::time::advance(TIMEOUT / 2).await;
    assert_eq!(fixture.queue.renewal_delay(), TIMEOUT / 2);
}

#[tokio::test(start_paused = true)]
async fn limit_on_cost_grows_with_the_link_and_covers_forwarded_writes() {
    let fixture = Fixture { queue: Arc::default(), capacity: None };
    let _first = fixture.start(put(HUGE_BYTES));
    drop(fixture.queue("other", 1, put(1)));
    fixture.queue.set_commit_latency(Duration::from_millis(10));
    let _second = fixture.start(put(1));
    // The log is ahead of the link.
    drop(fixture.queue("other", 1, put(MIN_WINDOWED_BYTES as usize)));
}

#[tokio::test(start_paused = true)]
async fn follower_is_held_up_by_bytes_but_not_by_an_expensive_write() {
    let fixture = Fixture::new(1_000, 1_000, 0);
    fixture.queue.set_destination(Destination::Leader);
    let first = fixture.start(expensive());
    let running = Vec::from_iter((0..6).map(|_| {
        let permit = fixture.start(put(HUGE_BYTES));
        let mut transit = fixture.queue.begin_transit(&put(HUGE_BYTES), Path::default).unwrap();
        transit.note_received();
        (transit, permit)
    }));
    drop((fixture.queue("other", 1, put(1)), first, running));
    fixture.assert_idle();
}

#[tokio::test(start_paused = true)]
async fn full_queue_refuses_the_heavy_client_and_accepts_light_ones() {
    let fixture = Fixture::new(1, 5, 2);
    let running = fixture.start(put(1));
    let noisy = Vec::from_iter((0..4).map(|number| fixture.queue("noisy", number, put(100_000))));
    let is_refused = |user, connection, len_bytes| {
        matches!(fixture.enter(user, connection, put(len_bytes)), Ok(Err(NoPermit)))
    };
    assert!(is_refused("noisy", 9, 100_000));
    let light_connection = fixture.queue("noisy", 10, put(1));
    assert!(is_refused("noisy", 11, 1));
    let light_user = fixture.queue("quiet", 12, put(1));
    assert!(is_refused("other", 13, 1));
    drop((running, noisy, light_connection, light_user));
    fixture.assert_idle();
}

#[tokio::test(start_paused = true)]
async fn write_leaves_the_queue_when_its_caller_or_most_of_its_time_has_gone() {
    let fixture = Fixture::new(1, 2, 0);
    let (running, began) = (fixture.start(put(1)), Instant::now());
    drop(fixture.queue("gone", 1, put(1)));
    assert_eq!(fixture.queue("late", 2, put(1)).await.err(), Some(NoPermit));
    assert_eq!(began.elapsed(), TIMEOUT * 9 / 10);
    let started_unnoticed = fixture.queue("gone", 1, put(1));
    drop((running, started_unnoticed));
    fixture.assert_idle();
}

#[tokio::test(start_paused = true)]
async fn change_of_role_applies_to_the_writes_that_have_already_entered() {
    let fixture = Fixture::new(1_000, 1_000, 0);
    let first = fixture.start(expensive());
    let second = fixture.queue("other", 1, expensive());
    fixture.queue.set_destination(Destination::Leader);
    drop((second.now_or_never().expect("a follower has room").unwrap(), first));
    let forwarded = fixture.start(expensive());
    fixture.queue.set_destination(Destination::OwnLog);
    drop((fixture.queue("other", 1, put(1)), forwarded));
    fixture.assert_idle();
}

#[tokio::test(start_paused = true)]
async fn pause_holds_back_only_expensive_writes_and_is_not_extended() {
    let (fixture, started) = (Fixture::new(100, 100, 0), Instant::now());
    // Without waiting writes, this has no effect.
    fixture.queue.pause_expensive_writes();
    let running = fixture.start(expensive());
    let waiting = fixture.queue("noisy", 1, expensive());
    fixture.queue.pause_expensive_writes();
    drop(running);
    drop((fixture.start(put(1)), fixture.start(renewal())));
    sleep(PAUSE / 2).await;
    fixture.queue.pause_expensive_writes();
    drop(waiting.await.unwrap());
    assert_eq!(started.elapsed(), PAUSE);
    fixture.assert_idle();
}

#[tokio::test(start_paused = true)]
async fn large_writes_wait_until_the_connection_has_room_and_small_ones_do_not() {
    let (fixture, large) = (Fixture::new(1_000, 1_000, 0), || put(1_000_000));
    fixture.queue.set_destination(Destination::Leader);
    let first = fixture.start(large());
    let mut transit = fixture.queue.begin_transit(&large(), Path::default).unwrap();
    assert!(transit.needs_receipt);
    let [second, mut third] = [(); 2].map(|()| fixture.queue("noisy", 1, large()));
    drop((fixture.start(put(100)), fixture.start(renewal())));
    sleep(Duration::from_secs(1)).await;
    transit.note_received();
    let second = second.now_or_never().expect("the connection is empty").unwrap();
    assert!((&mut third).now_or_never().is_none(), "the link is too slow for two");
    drop((transit, first, second, third));
    fixture.assert_idle();
}

/// Sends the writes of a user, `clients` at a time, until `service_time` returns `None`. It gives the time that each write takes after its
/// start. Returns the numbers of writes that ended in time, that ended late, and that were refused.
async fn overload(
    fixture: &Fixture,
    (user, clients): (&str, usize),
    service_time: impl Fn() -> Option<Duration>,
) -> [usize; 3] {
    let (counts, id) =
        (std::cell::RefCell::new([0; 3]), ClientId::new(Some(user), ConnectionId(1)));
    let client = async |_| {
        while service_time().is_some() {
            let deadline = Instant::now() + TIMEOUT;
            let operation = put(1);
            let entering = fixture.queue.enter(&operation, || id, fixture.capacity, deadline);
            let outcome = match entering.await {
                Ok(_permit) => {
                    sleep(service_time().unwrap_or_default()).await;
                    usize::from(Instant::now() > deadline)
                }
                Err(NoPermit) => 2,
            };
            counts.borrow_mut()[outcome] += 1;
        }
    };
    futures_util::future::join_all((0..clients).map(client)).await;
    counts.into_inner()
}

#[tokio::test(start_paused = true)]
async fn write_that_would_end_late_is_refused() {
    let (began, service_time) = (Instant::now(), Duration::from_millis(1_100));
    let fixture = Fixture::new(4, 1_000, 0);
    let service_time = || (began.elapsed() < 60 * service_time).then_some(service_time);
    let [timely, late, refused] = overload(&fixture, ("noisy", 64), service_time).await;
    assert!(timely >= 4 * 60 && late == 0 && refused > 0, "{timely} {late} {refused}");
    fixture.assert_idle();
}

#[tokio::test(start_paused = true)]
async fn recurring_slow_writes_are_allowed_for() {
    let (fixture, began) = (Fixture::new(4, 1_000, 0), Instant::now());
    let service_time = || match began.elapsed().as_millis() {
        60_000.. => None,
        ms if ms % 3_000 < 300 => Some(Duration::from_millis(1_500)),
        _ => Some(Duration::from_millis(200)),
    };
    let [timely, late, refused] = overload(&fixture, ("noisy", 128), service_time).await;
    assert!(timely > 500 && late <= 8 && refused > 0, "{timely} {late} {refused}");
}

#[tokio::test(start_paused = true)]
async fn light_client_is_not_refused_if_it_can_end_in_time() {
    let (began, service_time) = (Instant::now(), Duration::from_millis(2_400));
    let fixture = Fixture::new(4, 1_000, 0);
    let service_time = || (began.elapsed() < 60 * service_time).then_some(service_time);
    let quiet = async {
        let mut counts = [0; 2];
        while let Some(time) = service_time() {
            sleep(time * 3 / 2).await;
            let permit = match fixture.enter("quiet", 2, put(1)) {
                Ok(permit) => permit,
                Err(waiting) => waiting.await,
            };
            counts[usize::from(permit.is_err())] += 1;
            sleep(time).await;
        }
        counts
    };
    let (noisy, quiet) = tokio::join!(overload(&fixture, ("noisy", 64), service_time), quiet);
    assert!(noisy[2] > 0 && quiet[0] > 0 && quiet[1] == 0, "{noisy:?} {quiet:?}");
}

#[tokio::test(start_paused = true)]
async fn single_stall_causes_no_refusal() {
    let (began, ms) = (Instant::now(), Duration::from_millis);
    let service_time = || match began.elapsed().as_millis() {
        100..110 => Some(ms(4_000)),
        5_000.. => None,
        _ => Some(ms(10)),
    };
    let fixture = Fixture::new(4, 1_000, 0);
    assert_eq!(overload(&fixture, ("noisy", 64), service_time).await[1..], [0, 0]);
}

#[tokio::test(start_paused = true)]
async fn large_responses_count_on_a_follower_until_they_arrive() {
    // Without a store, the result of each read counts as 16 KiB.
    let reads = vec![TxnOp::Get { key: Key::new("key").unwrap() }; 32];
    let txn = Operation::Txn(Txn::new(Vec::new(), reads, Vec::new()).unwrap());
    let fixture = Fixture::new(1_000, 1_000, 0);
    drop([fixture.start(txn.clone()), fixture.start(txn.clone())]);
    fixture.queue.set_destination(Destination::Leader);
    let first = fixture.start(txn.clone());
    let transit = fixture.queue.begin_transit(&txn, Path::default).unwrap();
    assert!(!transit.needs_receipt);
    let second = fixture.queue("noisy", 1, txn);
    transit.note_answered();
    drop(first);
    second.now_or_never().expect("the response has arrived").unwrap();
    fixture.assert_idle();
}

/// The disk has become slow since the latency was last measured. It takes the same time for any number of bytes.
#[tokio::test(start_paused = true)]
async fn slow_fsync_is_not_taken_for_a_lack_of_bandwidth() {
    let (fixture, began) = (Fixture::new(1_000, 1_000, 0), Instant::now());
    let (queue, fsync) = (&fixture.queue, || sleep(Duration::from_millis(400)));
    let (operation, recent_writes) = (put(100_000), std::cell::Cell::new(0));
    let client = async |_| {
        while began.elapsed() < 2 * TIMEOUT {
            let deadline = Instant::now() + 2 * TIMEOUT;
            let _permit = queue.enter(&operation, ClientId::default, None, deadline).await.unwrap();
            let transit = queue.begin_transit(&operation, Path::default).unwrap();
            fsync().await;
            transit.note_applied();
            recent_writes.update(|count| count + usize::from(began.elapsed() > TIMEOUT));
        }
    };
    let probing = async {
        loop {
            queue.until_probe_is_due().await;
            queue.probe(|| fsync().map(|()| true)).await;
        }
    };
    tokio::select! {
        _ = futures_util::future::join_all((0..32).map(client)) => {}
        () = probing => {}
    }
    // The least window would pass three writes per fsync.
    assert!(recent_writes.get() >= 32 * 12, "{recent_writes:?}");
    fixture.assert_idle();
}

#[tokio::test(start_paused = true)]
async fn probe_does_not_measure_a_write_that_has_overtaken_it() {
    let (fixture, large) = (Fixture::new(1_000, 1_000, 0), || put(1_000_000));
    let permit = std::cell::Cell::new(Some(fixture.start(large())));
    let delays_ms = std::cell::RefCell::new([500, 500, 1].into_iter());
    let round_trip = || async {
        let delay_ms = delays_ms.borrow_mut().next().unwrap();
        sleep(Duration::from_millis(delay_ms)).await;
        if delays_ms.borrow().len() == 1 {
            permit.take();
        }
        true
    };
    fixture.queue.probe(round_trip).await;
    drop((fixture.start(large()), fixture.queue("noisy", 1, large())));
}

/// TCP's slow start delays the first writes by 2 s. After that, the link carries any amount in a round trip.
#[tokio::test(start_paused = true)]
async fn first_burst_on_a_long_link_is_not_refused() {
    let (fixture, began) = (Fixture::new(1_000, 1_000, 0), Instant::now());
    let (queue, round_trip) = (&fixture.queue, Duration::from_millis(300));
    queue.set_destination(Destination::Leader);
    let write = async |_| {
        let operation = put(100_000);
        let _permit = queue.enter(&operation, ClientId::default, None, began + TIMEOUT).await?;
        let path = || Path { latency: round_trip, round_trip };
        let mut transit = queue.begin_transit(&operation, path).unwrap();
        sleep(Duration::from_secs(2).saturating_sub(began.elapsed()) + round_trip).await;
        transit.note_received();
        sleep(round_trip).await;
        Ok::<_, NoPermit>(())
    };
    futures_util::future::try_join_all((0..100).map(write)).await.unwrap();
    assert!(began.elapsed() < TIMEOUT);
}
