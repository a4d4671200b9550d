//! Two clusters write to one location.

use conure_node::actors::messages::archive::Target;
use tokio::time::{Duration, sleep};

use super::{one_node, script};
use crate::backups::fixture::COPY;
use crate::backups::{OK, SHARED};
use crate::client;

#[test]
fn location_is_reported_as_shared_for_as_long_as_a_restore_needs_a_timeline() {
    script(one_node, async |run| {
        run.write_for(2).await;
        run.isolate(COPY);
        crate::recovery::recover(&run.world, "n1", COPY).unwrap();
        run.start(COPY).await.unwrap();
        run.write_for(20).await;
        run.world.kill("n1");
        for state in [SHARED, OK] {
            sleep(Duration::from_secs(130)).await;
            assert_eq!(run.restore(Target::Newest).await.is_ok(), state == OK);
            assert_eq!(run.world.metrics(COPY).unwrap().backup_state.get(), state);
            client::put(&run.world, COPY, "k", b"v", None).await.unwrap();
        }
    });
}
