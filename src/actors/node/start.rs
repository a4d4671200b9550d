//! The entry points that start a node.

use super::{Environment, Node, NodeError, NodeOptions, Protection, StartOptions};

impl Node {
    /// Starts a node. On return it responds to peers and requests; its status shows whether it is ready to serve them.
    pub async fn start(options: NodeOptions, env: Environment) -> Result<Node, NodeError> {
        Node::start_protected(options, env, Protection::default()).await
    }

    #[doc(hidden)]
    pub async fn start_protected(
        options: NodeOptions,
        env: Environment,
        protection: Protection,
    ) -> Result<Node, NodeError> {
        Node::start_with_root(options, env, protection, None).await
    }

    /// Starts a node that, if it founds a cluster, creates the admin `root` with this password hash.
    #[doc(hidden)]
    pub async fn start_with_root(
        options: NodeOptions,
        env: Environment,
        protection: Protection,
        password_hash: Option<String>,
    ) -> Result<Node, NodeError> {
        let start =
            StartOptions { protection, root_password_hash: password_hash, ..Default::default() };
        Node::start_with(options, env, start).await
    }

    /// Works like [`Node::start`], with further settings.
    pub async fn start_with(
        options: NodeOptions,
        env: Environment,
        start: StartOptions,
    ) -> Result<Node, NodeError> {
        let (clock, random) = (env.clock.clone(), env.random.clone());
        let mut node = Node::start_actors(options, env, &start).await?;
        node.set_quota(start.quota_bytes);
        node.fix_history_limits(start.has_fixed_history_changes, start.has_fixed_history_bytes);
        node.start_scrub(start.scrub_bytes_per_second);

        if start.admits_nodes_without_secret {
            node.admit_nodes_without_secret();
        }
        if let Some(name) = start.listed_name {
            node.list_as(name);
        }
        if let Some(replication) = start.replication {
            node.start_replication(replication, clock, random).await;
        }
        // The health of an eventually consistent store is that of its replication.
        if start.checks_health {
            node.start_health_checks();
        }
        Ok(node)
    }
}
