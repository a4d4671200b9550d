//! A listing of the machine's processes.

use std::collections::BTreeSet;

use rustix::process::{Pid, getpid};

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Process {
    pub pid: i32,
    pub parent: i32,
    pub session: i32,
    pub is_dead: bool,
}

/// Returns the descendants of this process, and `orphans` with theirs, as far as they are alive and in this session.
pub(super) fn live_descendants(processes: &[Process], orphans: Vec<i32>) -> Vec<Pid> {
    let root = getpid().as_raw_pid();
    let session = processes.iter().find(|it| it.pid == root).map(|it| it.session);
    let (mut tree, mut pending) = (BTreeSet::new(), orphans);
    pending.push(root);
    while let Some(parent) = pending.pop() {
        if tree.insert(parent) {
            pending.extend(processes.iter().filter(|it| it.parent == parent).map(|it| it.pid));
        }
    }
    let is_live_descendant = |it: &&Process| {
        it.pid != root && !it.is_dead && Some(it.session) == session && tree.contains(&it.pid)
    };
    processes.iter().filter(is_live_descendant).filter_map(|it| Pid::from_raw(it.pid)).collect()
}
