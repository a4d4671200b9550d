//! The clients' writes.

use conure_simulation::history::{ObservedRecord, Slot, ValueId};
use conure_simulation::plans::{self, Plan, Write, Writer};
use conure_simulation::recorder::Recorder;
use conuredb::types::Key;
use rand::RngExt;
use rand::rngs::StdRng;

use super::{Client, Workload};

impl Workload {
    pub(super) async fn put_once(&self, client: &mut Client) {
        let value = self.new_value();
        let name = format!("{}once/{value}", self.prefix);
        let operation = plans::put_once(
            Key::new(name.clone()).expect("the workload's keys are short and not empty"),
            value,
        );
        let newest = self.history().newest_revision;
        let sent = self.send(client, &name, &operation).await;
        self.record_put_once(name, value, newest, sent);
    }

    /// Performs a write to contended keys.
    pub(super) async fn write(&self, client: &mut Client, write: Write) {
        let (group, keys) = self.reserve_random_group(client);
        let number = client.number;
        let mut writer =
            GroupWriter { workload: self, rng: &mut client.rng, client: number, group };
        let Plan { action, operation } = Plan::generate(write, &keys, &mut writer);
        let invocation = self.invoke(format!("c{number}"), Some(number), group);
        let sent = self.send(client, &keys.prefix, &operation).await;
        self.record_write(invocation, action, sent);
        self.end_call(group);
    }
}

/// The `Writer` for one client and one group.
struct GroupWriter<'a> {
    workload: &'a Workload,
    rng: &'a mut StdRng,
    client: usize,
    group: usize,
}

impl Writer for GroupWriter<'_> {
    fn below(&mut self, bound: usize) -> usize {
        self.rng.random_range(0..bound)
    }

    fn last_observed(&self, slot: Slot) -> Option<ObservedRecord> {
        self.workload.history().groups[self.group].observations.last(self.client, slot)
    }

    fn new_value(&mut self, _: Slot) -> ValueId {
        self.workload.new_value()
    }
}
