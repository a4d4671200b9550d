//! Tests of requested compactions with a dictionary.

use conure_harness::{incompressible, random_text};

use super::*;
use crate::actors::messages::Compact;
use crate::actors::storage::quota::SetQuota;
use crate::storage::backup::Export;
use crate::types::{Compression, NEWEST_LEVEL};

struct Fixture {
    actor: Addr<StorageActor>,
    space: Arc<Space>,
    status: Arc<StoreStatus>,
    next_index: u64,
}

impl Fixture {
    async fn start() -> Fixture {
        let mut fixture = Fixture::open(&MemDisk::new(), Compression::Dictionary, 1);
        fixture.initialize().await;
        fixture
    }

    fn open(disk: &MemDisk, setting: Compression, next_index: u64) -> Fixture {
        let node = crate::actors::fixture::Fixture::new(disk, 1 << 20);
        let mut kv = Kv::open(node.disk.clone(), StoreOptions::default()).unwrap();
        kv.set_compression(setting);
        let (actor, space) = (node.storage_actor(kv), node.space);
        let status = actor.status.clone();
        Fixture { actor: actor.start(), space, status, next_index }
    }

    async fn initialize(&mut self) {
        let entries =
            vec![command(1, Operation::Raise { level: NEWEST_LEVEL }), disable_history(2)];
        apply(&self.actor, entries).await;
        self.next_index = 3;
    }

    async fn restart(self, disk: &MemDisk, setting: Compression) -> Fixture {
        self.actor.send(Close).await.unwrap();
        Fixture::open(disk, setting, self.next_index)
    }

    async fn write(&mut self, operation: Operation) {
        apply(&self.actor, vec![command(self.next_index, operation)]).await;
        self.next_index += 1;
    }

    /// Writes `count` keys whose values have `shared` in common.
    async fn fill(&mut self, prefix: &str, count: u64, shared: &[u8]) {
        for number in 0..count {
            let key = Key::new(format!("{prefix}/{number:04}")).unwrap();
            let value = [shared, &incompressible(self.next_index, 100)].concat().into();
            self.write(Operation::Put {
                key,
                value,
                condition: Condition::None,
                lifetime: Lifetime::Unbounded,
            })
            .await;
        }
    }

    async fn request(&self) {
        self.actor.send(Compact { trace: None }).await.unwrap().unwrap();
    }

    async fn until(&self, condition: impl Fn(&Space) -> bool) {
        while !condition(&self.space) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    async fn compact(&self) {
        self.request().await;
        self.until(|space| !space.store_usage.get().is_compacting).await;
    }

    async fn contains(&self, text: &[u8]) -> bool {
        let mut export = Export::new(self.actor.send(GetReader).await.unwrap().snapshot());
        std::iter::from_fn(|| export.next_chunk().unwrap())
            .any(|chunk| memchr::memmem::find(&chunk, text).is_some())
    }
}

#[test]
fn request_during_a_compaction_removes_deleted_text_from_the_dictionary() {
    in_paused_time(async {
        let (mut fixture, secret) = (Fixture::start().await, incompressible(0, 400));
        fixture.fill("public", 300, &incompressible(1, 400)).await;
        fixture.fill("secret", 300, &secret).await;
        fixture.request().await;
        fixture.until(|_| fixture.status.compression.lock().dictionaries == 1).await;
        fixture.write(Operation::DeleteRange { range: KeyRange::prefix("secret/") }).await;
        fixture.fill("public", 1, &incompressible(1, 400)).await;
        assert!(
            fixture.space.store_usage.get().is_compacting
                && fixture.contains(&secret[100..132]).await
        );
        fixture.compact().await;
        assert!(!fixture.contains(&secret[100..132]).await);
    });
}

#[test]
fn nearly_full_store_replaces_its_dictionary() {
    in_paused_time(async {
        let mut fixture = Fixture::start().await;
        for kind in 0..40 {
            fixture.fill(&format!("{kind:02}"), 30, random_text(kind, 600).as_bytes()).await;
        }
        fixture.compact().await;
        let used_bytes = fixture.space.quota.used_bytes();
        fixture.actor.send(SetQuota { bytes: used_bytes + used_bytes / 10 }).await.unwrap();
        for kind in 0..4 {
            fixture
                .write(Operation::DeleteRange { range: KeyRange::prefix(format!("{kind:02}/000")) })
                .await;
            fixture.compact().await;
            let status = fixture.status.compression.lock().clone();
            assert_eq!((status.error, status.dictionaries), (None, 1));
            assert!(!fixture.space.quota.is_reached());
        }
    });
}

#[test]
fn decompression_stops_before_the_disk_is_full_and_can_be_reversed_on_a_full_one() {
    in_paused_time(async {
        let disk = MemDisk::new();
        let mut fixture = Fixture::open(&disk, Compression::Value, 1);
        fixture.initialize().await;
        fixture.fill("log", 100, &[b'x'; 200_000]).await;
        disk.set_capacity(Some(12 << 20));

        let fixture = fixture.restart(&disk, Compression::Off).await;
        fixture.compact().await;
        fixture.space.check();
        let status = fixture.status.compression.lock().clone();
        assert!(
            status.error.is_some_and(|it| it.contains("low on space"))
                && status.stored_bytes > 4 << 20
        );
        assert!(!fixture.space.is_full());

        let used_bytes: usize = disk.contents().values().map(Vec::len).sum();
        disk.set_capacity(Some(used_bytes as u64 + (200 << 10)));
        let fixture = fixture.restart(&disk, Compression::Value).await;
        fixture.space.check();
        assert!(fixture.space.is_scarce());
        fixture.compact().await;
        let status = fixture.status.compression.lock().clone();
        assert!(status.error.is_none() && status.stored_bytes < 1 << 20, "{status:?}");
    });
}
