//! The commands of `demo --kvs`, which write to one node and show what each node has.

use std::time::Duration;

use conure_shell::shell::{Done, columns};
use conuredb::client::ReadOptions;
use conuredb::types::Condition;
use serde_json::{Map, json};
use tokio::time::{sleep, timeout};

use super::cluster::{Cluster, POLL_INTERVAL};

pub const TOUR: &str = "Cut a link, write on both sides, heal it, and see the last writer win:
  partition 1
  put-on 1 color red
  put-on 2 color blue
  compare color
  heal
  compare color";

const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(20);

pub async fn put_on(
    cluster: &Cluster,
    number: usize,
    key: &str,
    value: &str,
) -> Result<Done, String> {
    let (name, client) = (cluster.name(number), cluster.client_of(number)?);
    let written = client.put(key.as_bytes(), value.to_owned(), Condition::None).await;
    written.map_err(|error| format!("{name}: {error}"))?;
    Ok(Done { text: format!("OK written on {name}"), json: json!({ "node": name }) })
}

pub async fn compare(cluster: &Cluster, key: &str) -> Result<Done, String> {
    let (mut rows, mut values) = (Vec::new(), Map::new());
    for number in cluster.running().await {
        let name = cluster.name(number).to_owned();
        let found = cluster.client_of(number)?.get(key.as_bytes(), ReadOptions::default()).await;
        let found = found.map_err(|error| format!("{name}: {error}"))?;
        let value = found.map(|it| String::from_utf8_lossy(&it.bytes).into_owned());
        rows.push(vec![
            name.clone(),
            value.as_ref().map_or("(missing)".into(), |it| format!("{it:?}")),
        ]);
        values.insert(name, value.into());
    }
    let agree = rows.iter().all(|row| row[1] == rows[0][1]);
    let verdict = if agree { "the nodes agree" } else { "the nodes differ" };
    let text = columns::table(&["NODE", "VALUE"], &rows) + verdict;
    Ok(Done { text, json: json!({ "values": values, "agree": agree }) })
}

/// Waits until the running nodes have the same keys and values, and returns whether that happened in time.
pub async fn converge(cluster: &Cluster) -> bool {
    let converged = async {
        while have_equal_data(cluster).await != Some(true) {
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(CONVERGENCE_TIMEOUT, converged).await.is_ok()
}

async fn have_equal_data(cluster: &Cluster) -> Option<bool> {
    let mut digests = Vec::new();
    for number in cluster.running().await {
        digests.push(cluster.client_of(number).ok()?.replica_digest().await.ok()?);
    }
    Some(digests.iter().all(|digest| *digest == digests[0]))
}
