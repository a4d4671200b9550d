//! The shell commands that control the nodes of a demo.

use std::sync::Arc;
use std::time::Duration;

use conure_shell::shell::for_terminal_or_script;
use conure_shell::shell::{Done, Extra, Spec, columns};
use conuredb::api::cluster::Members;
use conuredb::client::Client;
use futures_util::future::BoxFuture;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::cluster::{Cluster, POLL_INTERVAL};
use super::replicas;

/// Timeout for a node's status response.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

pub struct Commands {
    cluster: Arc<Cluster>,
    client: Client,
}

static COMMANDS: &[Spec] = &[
    Spec {
        name: "nodes",
        aliases: &[],
        usage: "nodes",
        about: "list the demo's nodes with their state, role and partitions",
        options: &[],
        arguments: 0..=0,
        examples: &["nodes"],
    },
    Spec {
        name: "kill",
        aliases: &[],
        usage: "kill ID",
        about: "stop a node abruptly, like kill -9; ID is a name such as node2, or just 2",
        options: &[],
        arguments: 1..=1,
        examples: &["kill 1", "kill node1"],
    },
    Spec {
        name: "start",
        aliases: &[],
        usage: "start ID",
        about: "restart a killed node with its existing data",
        options: &[],
        arguments: 1..=1,
        examples: &["start 1"],
    },
    Spec {
        name: "partition",
        aliases: &["cut"],
        usage: "partition ID [ID]",
        about: "partition two nodes, or one node from all others; clients can still reach every node",
        options: &[],
        arguments: 1..=2,
        examples: &["partition 1", "partition 1 3"],
    },
    Spec {
        name: "heal",
        aliases: &[],
        usage: "heal",
        about: "remove all network partitions",
        options: &[],
        arguments: 0..=0,
        examples: &["heal"],
    },
    Spec {
        name: "put-on",
        aliases: &[],
        usage: "put-on ID KEY VALUE",
        about: "write a key on one node",
        options: &[],
        arguments: 3..=3,
        examples: &["put-on 2 color blue"],
    },
    Spec {
        name: "compare",
        aliases: &[],
        usage: "compare KEY",
        about: "show the value of a key on each running node",
        options: &[],
        arguments: 1..=1,
        examples: &["compare color"],
    },
];

/// The number of commands, at the end of the list, that only `--kvs` has.
const KVS_COMMANDS: usize = 2;

impl Commands {
    pub fn new(cluster: Arc<Cluster>, client: Client) -> Commands {
        Commands { cluster, client }
    }

    async fn nodes(&self) -> Done {
        let client = self.client.clone().with_credentials(&self.cluster.credentials());
        let (mut rows, mut nodes) = (Vec::new(), Vec::new());
        for number in 0..self.cluster.count() {
            let (name, url) = (self.cluster.name(number), self.cluster.url(number));
            let is_running = self.cluster.is_running(number).await;
            let status = match is_running {
                true => client.status_of(&url, STATUS_TIMEOUT).await.ok(),
                false => None,
            };
            let role = status.map_or_else(|| "-".to_owned(), |status| status.role);
            let partitioned = self.partitioned_from(number);
            let state = if is_running {
                for_terminal_or_script("running", "runs")
            } else {
                for_terminal_or_script("killed", "is killed")
            };
            let dir = self.cluster.data_dir(number).display().to_string();
            nodes.push(json!({
                "id": name, "runs": is_running, "role": role, "http_address": url, "cut_from": partitioned, "data_dir": dir,
            }));
            let partitioned =
                if partitioned.is_empty() { "-".to_owned() } else { partitioned.join(" ") };
            rows.push(vec![name.to_owned(), state.to_owned(), role, partitioned, url, dir]);
        }
        let headings = [
            "NODE",
            "STATE",
            "ROLE",
            for_terminal_or_script("PARTITIONED FROM", "CUT FROM"),
            "HTTP",
            "DATA",
        ];
        let text = columns::table(&headings, &rows).trim_end().to_owned();
        Done { text, json: Value::from(nodes) }
    }

    async fn kill(&self, id: &str) -> Result<Done, String> {
        let number = self.node_index(id)?;
        self.cluster
            .kill(number)
            .await
            .map_err(|error| format!("{error}; start it with `start {id}`"))?;
        let (name, remaining) = (self.cluster.name(number), self.cluster.running().await.len());
        let total = self.cluster.count();
        let has_majority = remaining * 2 > total;
        if has_majority {
            // A partition may prevent the election.
            let _ = timeout(STATUS_TIMEOUT, self.wait_for_successor(name)).await;
        }
        if !self.cluster.is_kvs {
            let _ = timeout(STATUS_TIMEOUT, self.wait_for_readiness(has_majority)).await;
        }
        let quorum_note = match has_majority || self.cluster.is_kvs {
            true => format!("{remaining} of {total} nodes are still running"),
            false => format!(
                "{remaining} of {total} nodes are not a majority, so writes fail until another node starts"
            ),
        };
        let text = format!("killed {name}; {quorum_note}. Restart it with `start {id}`");
        Ok(Done { text, json: json!({ "killed": name, "running": remaining }) })
    }

    async fn start(&self, id: &str) -> Result<Done, String> {
        let number = self.node_index(id)?;
        self.cluster.start(number).await?;
        let name = self.cluster.name(number);
        let text = format!("restarted {name} with its existing data; it is catching up");
        Ok(Done {
            text,
            json: json!({ "started": name, "running": self.cluster.running().await.len() }),
        })
    }

    fn partition(&self, ids: &[String]) -> Result<Done, String> {
        let numbers = ids.iter().map(|id| self.node_index(id)).collect::<Result<Vec<_>, _>>()?;
        let others = |one: usize| (0..self.cluster.count()).filter(move |other| *other != one);
        let (one, partitioned): (usize, Vec<usize>) = match numbers[..] {
            [one] => (one, others(one).collect()),
            [one, other] if one != other => (one, vec![other]),
            _ => {
                return Err(
                    "cannot partition a node from itself; give two different nodes, or only one"
                        .to_owned(),
                );
            }
        };
        for other in &partitioned {
            self.cluster.links.partition(one, *other);
        }
        let names: Vec<&str> = partitioned.iter().map(|other| self.cluster.name(*other)).collect();
        let name = self.cluster.name(one);
        let text = format!("partitioned {name} from {}; undo it with `heal`", names.join(", "));
        Ok(Done { text, json: json!({ "node": name, "cut_from": names }) })
    }

    async fn heal(&self) -> Done {
        self.cluster.links.heal();
        if self.cluster.is_kvs {
            let has_converged = replicas::converge(&self.cluster).await;
            let state =
                if has_converged { "have converged" } else { "are still exchanging writes" };
            let text = format!("removed all partitions; the nodes {state}");
            return Done { text, json: json!({ "healed": true, "converged": has_converged }) };
        }
        Done { text: "removed all partitions".to_owned(), json: json!({ "healed": true }) }
    }

    /// Waits until the running nodes follow a leader other than `killed`, so that the next prompt shows it.
    async fn wait_for_successor(&self, killed: &str) {
        let client = self.client.clone().with_credentials(&self.cluster.credentials());
        let lacks_successor = |members: Members| {
            !members.servers.iter().any(|it| it.address == members.leader && it.id != killed)
        };
        for url in self.cluster.running().await.into_iter().map(|number| self.cluster.url(number)) {
            while client.members_of(&url, STATUS_TIMEOUT).await.is_ok_and(lacks_successor) {
                sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// Waits until the running nodes know whether they are ready, so that the next prompt shows it.
    async fn wait_for_readiness(&self, is_ready: bool) {
        let client = self.client.clone().with_credentials(&self.cluster.credentials());
        for url in self.cluster.running().await.into_iter().map(|number| self.cluster.url(number)) {
            let obstacles = || client.obstacles_of(&url, STATUS_TIMEOUT);
            while obstacles().await.is_ok_and(|it| it.not_ready.is_empty() != is_ready) {
                sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// Returns the names of the nodes from which this one is partitioned.
    fn partitioned_from(&self, number: usize) -> Vec<&str> {
        let partitions = self.cluster.links.partitions().into_iter();
        let others = partitions.filter_map(|(one, other)| match number {
            _ if number == one => Some(other),
            _ if number == other => Some(one),
            _ => None,
        });
        others.map(|other| self.cluster.name(other)).collect()
    }

    /// Returns the zero-based index of the node `id`, which is a name such as `node2`, or just `2`.
    fn node_index(&self, id: &str) -> Result<usize, String> {
        let matches_id =
            |number: &usize| id == self.cluster.name(*number) || id == (number + 1).to_string();
        let found = (0..self.cluster.count()).find(matches_id);
        found.ok_or_else(|| format!("node {id:?} not found; `nodes` lists the nodes of this demo"))
    }
}

impl Extra for Commands {
    fn commands(&self) -> &'static [Spec] {
        if self.cluster.is_kvs { COMMANDS } else { &COMMANDS[..COMMANDS.len() - KVS_COMMANDS] }
    }

    fn run(
        &self,
        command: &'static str,
        arguments: Vec<String>,
    ) -> BoxFuture<'_, Result<Done, String>> {
        Box::pin(async move {
            match (command, &arguments[..]) {
                ("nodes", []) => Ok(self.nodes().await),
                ("kill", [id]) => self.kill(id).await,
                ("start", [id]) => self.start(id).await,
                ("partition", ids) => self.partition(ids),
                ("heal", []) => Ok(self.heal().await),
                ("put-on", [id, key, value]) => {
                    replicas::put_on(&self.cluster, self.node_index(id)?, key, value).await
                }
                ("compare", [key]) => replicas::compare(&self.cluster, key).await,
                _ => unreachable!("no handler for the command {command} with {arguments:?}"),
            }
        })
    }
}
