//! Rights that change while others write.
//!
//! Some clients make users, and give one of them the right to write and take it away again, at any node. This one's writes are
//! judged by the rules that a node has at that moment, and wait before they are sent. The client that changed the rules
//! then asks for a revision: no write behind it may have been judged by the rules of before.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;

use super::super::client::{self, key_of, view};
use super::super::group::Witness;
use super::super::timeline::Timeline;
use super::super::values::body;
use super::{ValueId, Workload};
use conuredb::actors::messages::Consistency;
use conuredb::types::{
    ADMIN, AccessChange, Caller, Condition, Judged, KeyRange, Lifetime, Operation, Outcome,
    Revision,
};

const USER: &str = "bob";

/// Longest time between the judgement of a write and its being sent.
const WAITS_MS: u64 = 300;

/// What is known of the rules.
#[derive(Default)]
pub(super) struct Rules {
    /// The epoch that each write of the user was judged by.
    judged_by: Vec<(ValueId, u64)>,
    /// From behind a revision on, no write was judged by an epoch before this one.
    in_force: Vec<(Revision, u64)>,
}

impl Workload {
    /// Changes what the user may do, and finds out from when on that is so.
    pub(super) async fn change_rights(&self, node: &str) {
        let Some(gateway) = self.world.gateway(node) else { return };
        let access = gateway.security.access;
        let (has_users, may_write) = {
            let access = access.borrow();
            let rights = access.rights_of(USER);
            (!access.users.is_empty(), rights.is_some_and(|rights| rights.is_admin))
        };
        let (name, roles) = match (has_users, may_write) {
            (false, _) => (client::ADMIN_USER, vec![ADMIN.to_owned()]),
            (true, false) => (USER, vec![ADMIN.to_owned()]),
            (true, true) => (USER, Vec::new()),
        };
        let change =
            AccessChange::SetUser { name: name.to_owned(), roles: Some(roles), password: None };
        let changed =
            client::write(&self.world, node, Operation::Access(Box::new(change)), None).await;
        self.world.note(format_args!("{name} has other rights, at {node}: {changed:?}"));
        if !matches!(changed, Ok(Outcome::None)) {
            return;
        }
        // The first answer says that this node has applied the change, the second when that was.
        if view(&self.world, node, Consistency::Linearizable).await.is_err() {
            return;
        }
        let epoch = access.borrow().epoch;
        let Ok(read) = view(&self.world, node, Consistency::Linearizable).await else { return };
        self.notes.borrow_mut().rules.in_force.push((read.view.revision(), epoch));
    }

    /// A write of the user's, judged now and sent later.
    pub(super) async fn write_as_user(&self, node: &str) {
        let Some(gateway) = self.world.gateway(node) else { return };
        let access = gateway.security.access();
        let key = key_of("user/key");
        let range = KeyRange::only(&key);
        if !access.rights_of(USER).is_some_and(|rights| rights.may_write(&range)) {
            return;
        }
        let value = self.new_value(&key);
        self.notes.borrow_mut().rules.judged_by.push((value, access.epoch));
        let operation = Operation::Put {
            key,
            value: Bytes::from(body(value)),
            condition: Condition::None,
            lifetime: Lifetime::Unbounded,
        };
        let caller = Caller { user: USER.into(), is_admin: false };
        let judged = Judged { epoch: access.epoch, caller, operation };
        sleep(Duration::from_millis(self.world.random.below(WAITS_MS))).await;
        let sent = client::send(&self.world, node, Operation::Judged(Arc::new(judged)), None).await;
        self.world.note(format_args!("{USER} puts {value} at {node}: {sent:?}"));
    }

    pub(super) fn judge_rights(&self, timeline: &Timeline) {
        let rules = &self.notes.borrow().rules;
        for (value, epoch) in &rules.judged_by {
            let put = timeline
                .deeds()
                .iter()
                .find(|deed| deed.record.is_some_and(|record| record.value == *value));
            let Some(put) = put else { continue };
            self.findings.checked(1);
            let newer =
                rules.in_force.iter().find(|(since, newer)| put.revision > *since && epoch < newer);
            if let Some((since, newer)) = newer {
                self.violation(format!(
                    "judged by the rules of epoch {epoch}, though {newer} was in force since {since}: {put:?}"
                ));
            }
        }
    }
}
