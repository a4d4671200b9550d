//! A snapshot transfer that cannot succeed ends, and the log names the cause.

use std::cell::RefCell;
use std::time::Duration;

use conure_harness::incompressible;
use conure_simulation::client::{get, leader, transfer, wait_for};
use conure_simulation::world::World;
use conure_storage::storage::kv;
use tokio::time::{Instant, sleep};

use super::catch_up::{FOUNDERS, start, start_cluster, write_past_checkpoints};
use super::corruption::{corrupt_marks, put_marked};
use super::put_eventually;

thread_local! {
    /// The warnings and errors of the simulation on this thread, if it collects them.
    static WARNINGS: RefCell<Option<Vec<String>>> = const { RefCell::new(None) };
}

struct Collector;

impl log::Log for Collector {
    fn enabled(&self, _: &log::Metadata<'_>) -> bool {
        WARNINGS.with_borrow(Option::is_some)
    }

    fn log(&self, record: &log::Record<'_>) {
        if self.enabled(record.metadata()) {
            let line = record.args().to_string();
            WARNINGS.with_borrow_mut(|lines| lines.get_or_insert_default().push(line));
        }
    }

    fn flush(&self) {}
}

async fn wait_for_warning(world: &World, words: &str) -> String {
    // The other test may have installed it.
    let _ = log::set_logger(&Collector);
    log::set_max_level(log::LevelFilter::Warn);
    WARNINGS.set(Some(Vec::new()));
    wait_for(world, words, async |_| {
        WARNINGS.with_borrow(|lines| lines.iter().flatten().find(|it| it.contains(words)).cloned())
    })
    .await
}

async fn make_leader(world: &World, name: &str) {
    wait_for(world, "the transfer of leadership", async |world| {
        let _ = transfer(world, "n3", name).await;
        (leader(world, &FOUNDERS).await == name).then_some(())
    })
    .await;
}

fn incoming_file(world: &World) -> Option<String> {
    world.disk("n4")?.file_names().into_iter().find(|name| name.starts_with("incoming"))
}

#[test]
fn source_gives_up_if_its_link_always_breaks_inside_a_chunk() {
    World::run(1, |world| async move {
        start_cluster(&world).await;
        make_leader(&world, "n1").await;
        world.network.narrow("n1", "n4", 50 << 10);
        start(&world, "n4").await;
        let first = wait_for(&world, "the transfer", async |world| incoming_file(world)).await;
        let deadline = Instant::now() + Duration::from_mins(2);
        while incoming_file(&world).as_ref() == Some(&first) {
            assert!(Instant::now() < deadline, "the source still pins its state");
            sleep(Duration::from_secs(3)).await;
            world.network.reset("n1", "n4");
        }
    });
}

#[test]
fn source_that_no_longer_leads_reports_its_corrupt_page() {
    World::run(1, |world| async move {
        start_cluster(&world).await;
        let marked = put_marked(&world, "n1", 0).await;
        write_past_checkpoints(&world, "n1").await;
        // The restart empties the cache.
        world.kill("n2");
        assert!(corrupt_marks(&world.disk("n2").unwrap(), kv::FILE) > 0);
        start(&world, "n2").await;
        make_leader(&world, "n2").await;
        start(&world, "n4").await;
        wait_for(&world, "the transfer", async |world| incoming_file(world)).await;
        make_leader(&world, "n1").await;

        let line = wait_for_warning(&world, "failed to read the snapshot for n4").await;
        assert!(line.contains("damaged at byte"), "{line}");
        let read = wait_for(&world, "another snapshot", async |world| {
            get(world, "n4", "marked").await.ok()?
        });
        assert_eq!(read.await, marked);
    });
}

#[test]
fn leader_reports_the_log_entry_that_costs_a_second_snapshot() {
    World::run(1, |world| async move {
        start_cluster(&world).await;
        make_leader(&world, "n1").await;
        start(&world, "n4").await;
        wait_for(&world, "the transfer", async |world| incoming_file(world)).await;
        put_marked(&world, "n1", 0).await;
        // These values push the entry out of the log's cache.
        for number in 0..64 {
            put_eventually(&world, "n1", "filler", &incompressible(number, 32 << 10)).await;
        }
        write_past_checkpoints(&world, "n1").await;
        assert!(corrupt_marks(&world.disk("n2").unwrap(), "log-") > 0);
        make_leader(&world, "n2").await;

        let line = wait_for_warning(&world, "n4 gets another snapshot").await;
        assert!(line.contains("log-"), "{line}");
    });
}
