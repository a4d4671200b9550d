//! Objects that cannot be read for a while. Every revision must be restorable afterwards.

use conure_node::actors::messages::archive::Target;
use futures_util::future::join;
use tokio::time::{Duration, sleep};

use super::{OK, Run, script};
use crate::client;

fn verifying_often(run: &mut Run) {
    run.options.settings.verify_interval = Duration::from_secs(2);
}

async fn assert_restores_every_put(run: &Run) {
    run.settle(&run.names, OK).await.unwrap();
    for revision in run.puts.take().into_keys() {
        assert_eq!(run.restore(Target::Revision(revision)).await, Ok(revision));
    }
}

#[test]
fn denial_of_all_downloads_is_an_outage() {
    script(verifying_often, async |run| {
        let metrics = run.world.metrics("n1").unwrap();
        let snapshots = metrics.backup_snapshots.get();
        run.bucket.state().denies_reads = true;
        run.write_for(8).await;
        sleep(Duration::from_secs(1)).await;
        assert_ne!(metrics.backup_state.get(), OK);
        assert!(Some(&metrics.backup_revision.get()) >= run.puts.borrow().keys().last());
        for leader in ["n2", "n1"] {
            client::transfer(&run.world, "n3", leader).await.unwrap();
            run.write_for(2).await;
        }
        run.bucket.state().denies_reads = false;
        assert_restores_every_put(run).await;
        assert_eq!((metrics.backup_gaps.get(), metrics.backup_snapshots.get()), (0, snapshots));
    });
}

#[test]
fn repairs_keep_the_log_contiguous() {
    script(verifying_often, async |run| {
        let withhold_the_log = async {
            for _ in 0..1_000 {
                sleep(Duration::from_millis(10)).await;
                let state = &mut *run.bucket.state();
                let logs = state.objects.keys().filter(|name| name.contains("/log/"));
                state.unreadable = logs.cloned().collect();
            }
        };
        let write_under_two_leaders = async {
            run.world.gateway("n2").unwrap().health().await;
            run.write_for(7).await;
            join(client::transfer(&run.world, "n1", "n2"), run.write_for(3)).await.0.unwrap();
        };
        join(write_under_two_leaders, withhold_the_log).await;
        assert!(run.world.metrics("n1").unwrap().backup_snapshots.get() > 2);
        run.bucket.state().unreadable.clear();
        assert_restores_every_put(run).await;
    });
}

#[test]
fn new_leader_uploads_a_corrupt_last_object_again() {
    script(
        |_| {},
        async |run| {
            for _ in 0..6 {
                run.mark().await;
            }
            let (revision, _) = run.mark().await;
            let last = run.bucket.state().objects.keys().rfind(|it| it.contains("/log/")).cloned();
            run.bucket.state().objects.insert(last.unwrap(), "other".into());
            run.bucket.state().is_down = true;
            run.mark().await;
            client::transfer(&run.world, "n1", "n2").await.unwrap();
            run.bucket.state().is_down = false;
            run.settle(&run.names, OK).await.unwrap();
            assert_eq!(run.restore(Target::Revision(revision)).await, Ok(revision));
        },
    );
}
