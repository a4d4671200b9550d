//! The ways in which the process of a node ends.

use conure_storage::storage::disk::{MemDisk, PowerCut};
use rand::SeedableRng;
use rand::rngs::SmallRng;

use super::{RunningNode, World};

impl World {
    /// Cuts a machine's power. Unsynced writes are randomly kept, lost or torn.
    pub fn crash(&self, name: &str) {
        self.trace(format_args!("crash {name}"));
        let mut rng = SmallRng::seed_from_u64(self.random.next_u64());
        self.stop(name, |disk| disk.crash(PowerCut::ByChance(&mut rng)));
    }

    /// Kills a node's process. The operating system keeps unsynced writes.
    pub fn kill(&self, name: &str) {
        self.trace(format_args!("kill {name}"));
        self.stop(name, |disk| disk.restart_process());
    }

    /// Shuts a node down as SIGTERM does. The caller must then end its process.
    pub(crate) async fn shut_down(&self, name: &str) {
        self.trace(format_args!("shut down {name}"));
        let close = |running: &mut RunningNode| {
            Some(running.servers.tasks.spawn_local(running.node.take()?.close()))
        };
        if let Some(closing) = self.with_running(name, close).flatten() {
            let _ = closing.await;
        }
    }

    /// Runs code of a node in the caller's task. Drops it and returns `None` when the node's process ends.
    pub(crate) async fn while_running<T>(
        &self,
        name: &str,
        code: impl Future<Output = Option<T>>,
    ) -> Option<T> {
        let mut lifetime = self.with_running(name, |running| running.lifetime.subscribe())?;
        tokio::select! {
            biased;
            _ = lifetime.changed() => None,
            result = code => result,
        }
    }

    fn stop(&self, name: &str, mut disk_after: impl FnMut(&MemDisk) -> MemDisk) {
        self.gateways.lock().expect("mutex poisoned").remove(name);
        self.network.kill(name);
        let mut machines = self.machines.borrow_mut();
        let Some(machine) = machines.get_mut(name) else { return };
        machine.disk = disk_after(&machine.disk);
        machine.log_disk = machine.log_disk.as_ref().map(disk_after);
        machine.running = None;
    }
}
