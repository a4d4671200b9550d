//! Machines that start from a snapshot of their own disks, or of another machine's.

use conure_node::actors::node::NodeOptions;
use conure_storage::storage::disk::MemDisk;

use super::Operator;
use crate::trial::FOREVER;

impl Operator {
    /// Stops a machine, and gives it the disks of a snapshot.
    pub fn revert(&self, name: &str, disks: Vec<MemDisk>) {
        self.take_down(name, true, FOREVER);
        self.world.revert_disks(name, disks);
        self.with_machine(name, |machine| machine.auth_epoch = 0);
    }

    /// Starts a new machine with the settings of `original`, and a snapshot of its disks.
    pub async fn start_copy(
        &self,
        name: &str,
        original: &str,
        disks: Vec<MemDisk>,
    ) -> Result<(), String> {
        self.prepare(name, self.settings(original));
        self.revert(name, disks);
        self.set_start_options(name);
        let options = NodeOptions { name: original.to_owned(), ..self.node_options(name) };
        let started = Box::pin(self.world.try_start(name, options)).await;
        started.map_err(|error| format!("a copy of {original} failed to start: {error}"))
    }
}
