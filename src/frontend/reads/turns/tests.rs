use std::cell::Cell;

use futures_util::future::join_all;
use tokio::time::sleep;

use super::*;
use conure_node::actors::messages::ConnectionId;

/// A thread, whose clock is the number of batches that it has read.
#[derive(Default)]
struct Fixture {
    all: Arc<LongScans>,
    batches: Cell<usize>,
}

impl Fixture {
    fn start(&self, user: &str) -> Scan {
        Scan::new(self.all.clone(), ClientId::new(Some(user), ConnectionId(1)))
    }

    /// Reads batches, and returns the clock at the end.
    async fn read(&self, scan: &Scan, batches: usize) -> usize {
        for _ in 0..batches {
            let _turn = scan.pause_if_due().await;
            scan.add_keys(BATCH_KEYS);
            self.batches.update(|count| count + 1);
        }
        self.batches.get()
    }

    async fn run(&self, user: &str, batches: usize) -> usize {
        self.read(&self.start(user), batches).await
    }

    fn assert_idle(&self) {
        let registry = self.all.0.lock();
        assert!(registry.queues.is_empty() && registry.shares.total() == 0);
    }
}

#[tokio::test(start_paused = true)]
async fn older_scans_finish_first() {
    let fixture = Fixture::default();
    let ends = join_all((0..20).map(|_| fixture.run("noisy", 500))).await;
    for (older, end) in ends.iter().enumerate() {
        assert!(*end < (older + 1) * 800, "{ends:?}");
    }
    fixture.assert_idle();
}

#[tokio::test(start_paused = true)]
async fn short_scans_and_other_users_overtake() {
    let fixture = Fixture::default();
    let duration_of = async |user, batches| {
        while fixture.batches.get() < 3_000 {
            yield_now().await;
        }
        fixture.run(user, batches).await - 3_000
    };
    let noisy = join_all((0..20).map(|_| fixture.run("noisy", 500)));
    let (_, short, other) =
        tokio::join!(noisy, duration_of("noisy", 20), duration_of("other", 500));
    assert!(short < 250 && other < 1_200, "{short} {other}");
}

#[tokio::test(start_paused = true)]
async fn other_connection_of_the_same_user_overtakes() {
    let fixture = Fixture::default();
    let noisy = join_all((0..64).map(|_| fixture.run("shared", 400)));
    let quiet = Scan::new(fixture.all.clone(), ClientId::new(Some("shared"), ConnectionId(2)));
    let (_, end) = tokio::join!(noisy, fixture.read(&quiet, 80));
    assert!(end < 1_000, "{end}");
}

#[tokio::test(start_paused = true)]
async fn scan_that_waits_for_its_client_blocks_no_other() {
    let (fixture, began) = (Fixture::default(), Instant::now());
    let stalled = Vec::from_iter((0..2 * MAX_OPEN_TURNS).map(|_| fixture.start("noisy")));
    join_all(stalled.iter().map(|scan| fixture.read(scan, 10))).await;
    fixture.run("noisy", 100).await;
    assert_eq!(began.elapsed(), Duration::ZERO);
    let reserve_for = |user| fixture.all.reserve_for(ClientId::new(Some(user), ConnectionId(1)), 8);
    assert_eq!((reserve_for("noisy"), reserve_for("other")), (0, 8));
    drop(stalled);
    fixture.assert_idle();
}

/// Scans arrive three times as fast as a disk can serve them.
#[tokio::test(start_paused = true)]
async fn lasting_overload_completes_scans() {
    const MS: Duration = Duration::from_millis(1);
    let (fixture, disk) = (Fixture::default(), tokio::sync::Mutex::new(()));
    let scans = (0..150).map(async |number| {
        sleep(number * 100 * MS).await;
        let (scan, deadline) = (fixture.start("noisy"), Instant::now() + 4_000 * MS);
        scan.set_deadline(deadline);
        let read = async {
            for _ in 0..300 {
                let (_turn, _disk) = (scan.pause_if_due().await, disk.lock().await);
                sleep(MS).await;
                scan.add_keys(BATCH_KEYS);
            }
        };
        timeout_at(deadline, read).await.is_ok()
    });
    // The disk could serve 30 of the last 90.
    let completed = join_all(scans).await[60..].iter().filter(|is_done| **is_done).count();
    assert!(completed >= 15, "{completed}");
    fixture.assert_idle();
}
