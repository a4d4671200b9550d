//! Specifications of the cluster status and membership commands.

use super::{flag, option};
use crate::shell::spec::Spec;

pub(crate) const STATUS: Spec = Spec {
    name: "status",
    aliases: &[],
    usage: "status",
    about: "show the status of the connected node; `oldest kept` is the oldest readable revision",
    options: &[],
    arguments: 0..=0,
    examples: &["status"],
};

pub(crate) const MEMBERS: Spec = Spec {
    name: "members",
    aliases: &[],
    usage: "members",
    about: "list the members of the cluster",
    options: &[],
    arguments: 0..=0,
    examples: &["members"],
};

pub(crate) const JOIN: Spec = Spec {
    name: "join",
    aliases: &[],
    usage: "join ID RAFT_ADDR",
    about: "add a node to the cluster; it becomes a voter once it has caught up. In a KVS store, give its HTTP address",
    options: &[
        option("--http-addr", "URL", "the node's HTTP address for clients"),
        flag("--nonvoter", "add it as a non-voting replica"),
    ],
    arguments: 2..=2,
    examples: &["join node2 127.0.0.1:7002 --http-addr http://127.0.0.1:8082"],
};

pub(crate) const REMOVE: Spec = Spec {
    name: "remove",
    aliases: &[],
    usage: "remove ID | remove --match GLOB",
    about: "permanently remove nodes from the cluster; with --match, they are removed one at a time",
    options: &[
        option("--match", "GLOB", "remove all nodes whose names match this glob pattern"),
        option("--except", "ID,ID,…", "keep these nodes even if they match"),
        flag("--force", "in a KVS store, remove a node even if writes exist only there"),
    ],
    arguments: 0..=1,
    examples: &["remove node2", "remove --match 'db-*' --except db-0,db-1,db-2"],
};

pub(crate) const SPARE: Spec = Spec {
    name: "spare",
    aliases: &[],
    usage: "spare --order ID,ID,…",
    about: "check that a rolling restart keeps quorum and that each node can start; assumes that each is ready again before the next one restarts",
    options: &[option(
        "--order",
        "ID,ID,…",
        "the nodes, in the order in which they will be restarted",
    )],
    arguments: 0..=0,
    examples: &["spare --order node3,node2,node1"],
};

pub(crate) const TRANSFER: Spec = Spec {
    name: "transfer",
    aliases: &[],
    usage: "transfer ID",
    about: "transfer leadership to a node",
    options: &[],
    arguments: 1..=1,
    examples: &["transfer node2"],
};

pub(crate) const TOP: Spec = Spec {
    name: "top",
    aliases: &[],
    usage: "top",
    about: "show live statistics of all members: role, term, lag, requests, latency and disk usage. Press \
        q or Ctrl-C to quit",
    options: &[
        option(
            "--by",
            "WHAT",
            "rank the load by user, client, prefix or key instead (admins only)",
        ),
        option("--sort", "COLUMN", "with --by: time (default), requests or bytes"),
        flag("--once", "measure one interval, print one table and exit"),
        option("--every", "DURATION", "refresh interval (default: 1s)"),
    ],
    arguments: 0..=0,
    examples: &[
        "top",
        "top --every 5s",
        "top --once -o json",
        "top --by user",
        "top --by prefix --sort bytes",
    ],
};

pub(crate) const STANDALONE: Spec = Spec {
    name: "standalone",
    aliases: &[],
    usage: "standalone ID",
    about: "declare a KVS node that has left, or cannot reach its seeds, a store of its own; it must be the only server",
    options: &[],
    arguments: 1..=1,
    examples: &["standalone node3"],
};
