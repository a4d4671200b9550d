//! Fair queueing: flows that all have items waiting are served equal sums of cost.
//!
//! The next item of each flow has a *finish time*, at which it would be done if all flows were served at once. The earliest is
//! served first (Demers, Keshav and Shenker, 1989). A cheap item of a new flow therefore overtakes expensive ones, yet these do
//! not starve, and an idle flow needs no state. Times are *virtual*: serving an item advances them by its cost, divided by the
//! number of flows.
//!
//! Among many flows, an expensive item could wait longer than any timeout. A flow is therefore *overdue* once others have been served
//! [`MAX_OVERTAKING_COST`] while it waited. Overdue flows go first, the oldest first, but get at most half of the service in this way.
//!
//! A flow may itself be a [`FairQueue`], which divides its share further.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::planted_bugs::{PlantedBug, planted};

const MAX_OVERTAKING_COST: Duration = Duration::from_millis(250);

/// A queue whose items have a cost.
pub(super) trait Queue: Default {
    type Item;

    /// Returns the item that [`Queue::pop`] would return, and its cost.
    fn peek(&self) -> Option<&(Duration, Self::Item)>;

    fn pop(&mut self) -> Option<Self::Item>;
}

/// A first-in, first-out queue of items with their costs. The keys are ascending numbers, by which items can be withdrawn.
pub(super) type Fifo<T> = BTreeMap<u64, (Duration, T)>;

impl<T> Queue for Fifo<T> {
    type Item = T;

    fn peek(&self) -> Option<&(Duration, T)> {
        self.values().next()
    }

    fn pop(&mut self) -> Option<T> {
        self.pop_first().map(|(_, (_, item))| item)
    }
}

/// The flows that have items, by key.
#[derive(Default)]
pub(super) struct FairQueue<Q> {
    flows: BTreeMap<u64, Flow<Q>>,
    order: BTreeMap<Position, u64>,
    /// The keys by [`Position::number`].
    by_age: BTreeMap<u64, u64>,
    virtual_time: Duration,
    /// The cost of all items so far.
    served: Duration,
    /// The value of `served` from which the next overdue flow may go first.
    overdue_from: Duration,
    last_number: u64,
}

struct Flow<Q> {
    queue: Q,
    /// The virtual time since which the flow has waited to be served.
    start: Duration,
    /// The value of [`FairQueue::served`] at that time.
    served_at_start: Duration,
    position: Position,
}

/// The position of a flow in the order of service.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    finish: Duration,
    /// Breaks ties in favor of the flow that has waited longer.
    number: u64,
}

impl<Q: Queue> FairQueue<Q> {
    /// Lets `change` add to the flow of `key`, or remove from it.
    pub(crate) fn update<T>(&mut self, key: u64, change: impl FnOnce(&mut Q) -> T) -> T {
        let mut flow =
            self.remove(key).unwrap_or_else(|| self.new_flow(Q::default(), self.virtual_time));
        let result = change(&mut flow.queue);
        self.schedule(key, flow);
        result
    }

    pub(crate) fn flows(&self) -> impl Iterator<Item = &Q> {
        self.flows.values().map(|flow| &flow.queue)
    }

    fn new_flow(&mut self, queue: Q, start: Duration) -> Flow<Q> {
        self.last_number += 1;
        let position = Position { finish: start, number: self.last_number };
        Flow { queue, start, served_at_start: self.served, position }
    }

    fn remove(&mut self, key: u64) -> Option<Flow<Q>> {
        let flow = self.flows.remove(&key)?;
        self.order.remove(&flow.position);
        self.by_age.remove(&flow.position.number);
        Some(flow)
    }

    /// Gives a flow its position, or drops it if it is empty.
    fn schedule(&mut self, key: u64, mut flow: Flow<Q>) {
        let Some(&(cost, _)) = flow.queue.peek() else { return };
        flow.position.finish = flow.start + cost;
        self.order.insert(flow.position, key);
        self.by_age.insert(flow.position.number, key);
        self.flows.insert(key, flow);
    }

    /// Returns the key of the flow that is served next.
    fn next_key(&self) -> Option<u64> {
        let oldest = self.by_age.values().next()?;
        let due = self.flows[oldest].served_at_start + MAX_OVERTAKING_COST;
        let is_overdue = self.served >= due.max(self.overdue_from)
            && !planted(PlantedBug::ExpensiveWriteStarves);
        if is_overdue { Some(*oldest) } else { self.order.values().next().copied() }
    }
}

impl<Q: Queue> Queue for FairQueue<Q> {
    type Item = Q::Item;

    fn peek(&self) -> Option<&(Duration, Q::Item)> {
        self.flows[&self.next_key()?].queue.peek()
    }

    fn pop(&mut self) -> Option<Q::Item> {
        let (key, (&Position { finish, .. }, &earliest)) =
            (self.next_key()?, self.order.first_key_value()?);
        let advanced =
            self.virtual_time + (finish - self.flows[&earliest].start) / self.flows.len() as u32;
        // Beyond `finish`, new flows would start behind items that should already be done.
        self.virtual_time = self.virtual_time.max(advanced.min(finish));
        let Flow { mut queue, start, position, .. } = self.remove(key)?;
        let cost = position.finish - start;
        self.served += cost;
        if key != earliest {
            self.overdue_from = self.served + cost;
        }
        let item = queue.pop();
        let flow = self.new_flow(queue, position.finish);
        self.schedule(key, flow);
        item
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use proptest::prelude::*;

    use super::*;

    #[derive(Default)]
    struct Flows {
        queue: FairQueue<Fifo<u64>>,
        pushed: u64,
    }

    impl Flows {
        fn push(&mut self, key: u64, cost_ms: u64, item: u64) {
            self.pushed += 1;
            let entry = (Duration::from_millis(cost_ms), item);
            self.queue.update(key, |flow| flow.insert(self.pushed, entry));
        }
    }

    #[test]
    fn expensive_item_is_served_although_new_flows_keep_arriving() {
        let mut flows = Flows::default();
        flows.push(0, 10, 0);
        let served_after = (1..100).position(|key| {
            flows.push(key, 1, key);
            flows.queue.pop() == Some(0)
        });
        assert_eq!(served_after, Some(18));
    }

    #[test]
    fn cheap_item_does_not_wait_for_a_round_of_many_flows() {
        let mut flows = Flows::default();
        (1..=1_000).for_each(|key| flows.push(key, 1_000, key));
        for _ in 0..30 {
            for _ in 0..97 {
                let key = flows.queue.pop().unwrap();
                flows.push(key, 1_000, key);
            }
            flows.push(0, 1, 0);
            let mut overtakers = 0;
            while let Some(key @ 1..) = flows.queue.pop() {
                flows.push(key, 1_000, key);
                overtakers += 1;
            }
            assert!(overtakers <= 5, "{overtakers}");
        }
    }

    #[test]
    fn huge_item_waits_little_among_many_flows_and_takes_at_most_half() {
        let mut flows = Flows::default();
        let cost_ms = |key| if key == 0 { 2_000 } else { 10 };
        (0..=100).for_each(|key| flows.push(key, cost_ms(key), key));
        let served = Vec::from_iter((0..1_000).map(|_| {
            let key = flows.queue.pop().unwrap();
            flows.push(key, cost_ms(key), key);
            key
        }));
        assert_eq!(served.iter().position(|key| *key == 0), Some(25));
        assert!((2..=5).contains(&served.iter().filter(|key| **key == 0).count()));
    }

    proptest! {
        #[test]
        fn flows_keep_their_order_and_get_equal_shares(
            items in prop::collection::vec((0..4usize, 1..=40u64), 0..200),
        ) {
            let (mut flows, mut waiting) = (Flows::default(), [const { VecDeque::new() }; 4]);
            for (number, &(key, cost_ms)) in items.iter().enumerate() {
                flows.push(key as u64, cost_ms, number as u64);
                waiting[key].push_back(number);
            }
            let mut served_ms = [0; 4];
            while let Some(number) = flows.queue.pop() {
                let (key, cost_ms) = items[number as usize];
                prop_assert_eq!(waiting[key].pop_front(), Some(number as usize));
                served_ms[key] += cost_ms;
                for (other, next) in waiting.iter().enumerate() {
                    let next_ms = next.front().map(|next| served_ms[other] + items[*next].1);
                    prop_assert!(next_ms.is_none_or(|ms| ms >= served_ms[key]));
                }
            }
            prop_assert!(waiting.iter().all(VecDeque::is_empty));
        }
    }
}
