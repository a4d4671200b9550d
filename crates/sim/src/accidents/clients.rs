//! Clients that only add keys. Every linearizable read must then have all keys that any client has seen or written before it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

use conure_node::actors::messages::Consistency;
use conuredb::types::{Key, Outcome};
use tokio::time::{Duration, sleep};

use crate::client::{self, key_of};
use crate::features::Choose;
use crate::operator::Operator;
use crate::slow_links::adjust_deadline;
use crate::world::join_tasks;

/// The numbers of keys.
pub type Keys = BTreeSet<u64>;

/// The key that every node has before the first accident, so that a wiped node must find it even in a stale read.
const FIRST_KEY: u64 = 0;

pub struct Clients<'a> {
    operator: &'a Operator,
    last_key: Cell<u64>,
    required: RefCell<Keys>,
    is_checking: Cell<bool>,
    pub wiped: RefCell<Vec<String>>,
}

fn name_of(number: u64) -> String {
    format!("accident/{number}")
}

impl<'a> Clients<'a> {
    pub fn new(operator: &'a Operator) -> Clients<'a> {
        let (last_key, is_checking) = (Cell::new(FIRST_KEY), Cell::new(true));
        Clients {
            operator,
            last_key,
            required: RefCell::default(),
            is_checking,
            wiped: RefCell::default(),
        }
    }

    pub fn required(&self) -> Keys {
        self.required.borrow().clone()
    }

    /// Replaces the keys that reads must have, because an accident has lost the others.
    pub fn require(&self, keys: Keys) {
        self.required.replace(keys);
    }

    pub fn set_checking(&self, is_checking: bool) {
        self.is_checking.set(is_checking);
    }

    /// Returns the keys that any of these nodes has applied.
    pub fn keys_at(&self, nodes: &[String]) -> Keys {
        let states = nodes.iter().filter_map(|name| self.operator.world.state(name));
        states.flat_map(|state| self.find(|key| matches!(state.get(key), Ok(Some(_))))).collect()
    }

    fn find(&self, has: impl Fn(&Key) -> bool) -> Keys {
        (FIRST_KEY..=self.last_key.get()).filter(|number| has(&key_of(&name_of(*number)))).collect()
    }

    pub async fn write_first_key(&self) -> Result<(), String> {
        self.write(&self.operator.names()[0], FIRST_KEY).await
    }

    /// Uses each of `nodes` until `work` completes.
    pub async fn run_during<T>(&self, nodes: &[String], work: impl Future<Output = T>) -> T {
        tokio::select! {
            biased;
            result = work => result,
            () = join_tasks(nodes.iter().map(|node| self.use_node(node))) => unreachable!("clients never end"),
        }
    }

    async fn use_node(&self, node: &str) {
        let world = &self.operator.world;
        loop {
            sleep(adjust_deadline(world, Duration::from_millis(1 + world.random.below(150)))).await;
            match world.random.pick(&[0, 0, 1, 1, 2]) {
                0 => {
                    drop(self.write(node, self.last_key.replace(self.last_key.get() + 1) + 1).await)
                }
                1 => drop(self.read(node).await),
                _ => self.read_stale(node).await,
            }
        }
    }

    async fn write(&self, node: &str, number: u64) -> Result<(), String> {
        match client::put(&self.operator.world, node, &name_of(number), b"", None).await {
            Ok(Outcome::Put { .. }) => {
                self.required.borrow_mut().insert(number);
                Ok(())
            }
            other => Err(format!("{other:?}")),
        }
    }

    /// Reads all keys, and checks them. Returns `None` if the node does not serve.
    pub async fn read(&self, node: &str) -> Option<Keys> {
        let (Operator { world, findings, .. }, required) = (self.operator, self.required());
        let read = client::view(world, node, Consistency::Linearizable).await.ok()?;
        let found = self.find(|key| matches!(read.view.get(key), Ok(Some(_))));
        findings.checked(1);
        if let Some(number) = required.difference(&found).next().filter(|_| self.is_checking.get())
        {
            findings.lost(world, format_args!("a read at {node} lacks {}", name_of(*number)));
        }
        self.required.borrow_mut().extend(&found);
        Some(found)
    }

    async fn read_stale(&self, node: &str) {
        let Operator { world, findings, .. } = self.operator;
        let is_required = self.is_checking.get() && self.required.borrow().contains(&FIRST_KEY);
        let had_access_rules = world.gateway(node).is_some_and(|it| it.has_access_rules());
        if let Ok(read) = client::view(world, node, Consistency::Stale { max_stale: None }).await
            && is_required
            && self.wiped.borrow().iter().any(|name| name == node)
            // Until then, the client APIs withhold the result.
            && had_access_rules
            && matches!(read.view.get(&key_of(&name_of(FIRST_KEY))), Ok(None))
        {
            findings.violation(world, format_args!("{node} serves stale reads of an empty store"));
        }
    }
}
