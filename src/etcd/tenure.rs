//! The time since which this node has had the same leader. It decides whether a timeout may be blamed on a failed leader.

use tokio::time::Instant;

use crate::sync::Mutex;
use conure_node::actors::messages::NodeState;

#[derive(Default)]
pub(super) struct Tenure {
    leadership: Mutex<Option<Leadership>>,
}

#[derive(Clone, Copy)]
struct Leadership {
    term: u64,
    first_seen: Instant,
}

impl Tenure {
    /// Records the current state. Returns the time since which its leader has been seen, or `None` if it has none.
    pub(crate) fn observe(&self, state: &NodeState) -> Option<Instant> {
        let mut leadership = self.leadership.lock();
        let known = leadership.filter(|known| known.term == state.term);
        let new = Leadership { term: state.term, first_seen: Instant::now() };
        *leadership = state.has_leader.then_some(known.unwrap_or(new));
        leadership.map(|leadership| leadership.first_seen)
    }
}
