//! Figures about one more node: it joins without data, is away while a few keys change, and starts from an older copy of itself.

use std::cell::Cell;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use std::{fs, io};

use tokio::time::{Instant, sleep};

use super::{Figures, failed, put};
use crate::cluster::conure::{Nodes, page};
use crate::cluster::error::ClusterError;
use crate::cluster::http::HttpClient;
use crate::cluster::kvs::{start_node, wait_until_equal};
use crate::cluster::process::{LOOK_EVERY, Process, free_ports};

const NAME: &str = "late";

/// For so long a client writes before the node joins, to compare with.
const BEFORE_JOIN: Duration = Duration::from_secs(5);

/// Keys that change while the node is away.
const DIFFERENCES: usize = 10;

/// Writes at the node that its older copy lacks.
const LOST_WRITES: usize = 1_000;

/// The HTTP heads of a question and its answer have no more.
const HEADS_BYTES: f64 = 512.0;

/// The node, and those that it joins.
struct Late<'a> {
    dir: &'a Path,
    port: u16,
    others: &'a [String],
    /// The others, and then this one.
    all: Vec<String>,
}

pub async fn measure(
    nodes: &Nodes,
    keys: u32,
    dir: &Path,
    figures: &mut Figures,
) -> Result<(), ClusterError> {
    let (port, others) = (free_ports(1)?[0], &nodes.addresses[..]);
    let all = others.iter().cloned().chain([format!("127.0.0.1:{port}")]).collect();
    let late = Late { dir, port, others, all };
    late.join(keys, figures).await?;
    late.differences(figures).await?;
    late.put_back(figures).await
}

impl Late<'_> {
    fn address(&self) -> &str {
        &self.all[self.others.len()]
    }

    /// Starts the node, and waits until it takes writes.
    async fn start(&self) -> Result<Process, ClusterError> {
        let mut node = start_node(NAME, self.dir, self.port, &self.others[..1])?;
        while page(self.address(), "/health").await.map_or(true, |it| it["mode"] != "normal") {
            node.check()?;
            sleep(LOOK_EVERY).await;
        }
        Ok(node)
    }

    /// It gets all keys, while a client writes at another node.
    async fn join(&self, keys: u32, figures: &mut Figures) -> Result<(), ClusterError> {
        let (before, ()) = self.beside_writes(sleep(BEFORE_JOIN)).await?;
        let begun = Instant::now();
        let (during, node) = self.beside_writes(self.start()).await?;
        let _node = node?;
        figures.add(&format!("join, {keys} keys"), "s", begun.elapsed().as_secs_f64());
        figures.add_times("a client elsewhere, before the join", &before);
        figures.add_times("a client elsewhere, during the join", &during);
        wait_until_equal(&self.all).await
    }

    /// How many milliseconds each write of one client took while something was done, and what came of that.
    async fn beside_writes<T>(
        &self,
        work: impl Future<Output = T>,
    ) -> Result<(Vec<f64>, T), ClusterError> {
        let is_done = Cell::new(false);
        let writing = async {
            let (mut client, mut times) = (HttpClient::connect(&self.others[1]).await?, Vec::new());
            while !is_done.get() {
                let begun = Instant::now();
                put(&mut client, format_args!("beside/{}", times.len() % 1_000)).await?;
                times.push(begun.elapsed().as_secs_f64() * 1e3);
            }
            Ok(times)
        };
        let working = async {
            let done = work.await;
            is_done.set(true);
            done
        };
        let (times, done) = tokio::join!(writing, working);
        Ok((times.map_err(failed)?, done))
    }

    async fn differences(&self, figures: &mut Figures) -> Result<(), ClusterError> {
        let mut client = HttpClient::connect(&self.others[0]).await.map_err(failed)?;
        for number in 0..DIFFERENCES {
            put(&mut client, format_args!("load/{number}")).await.map_err(failed)?;
        }
        wait_until_equal(self.others).await?;
        let (before, begun) = (traffic_bytes(self.others).await?, Instant::now());
        let _node = self.start().await?;
        wait_until_equal(&self.all).await?;
        let took = begun.elapsed().as_secs_f64();
        let traffic = traffic_bytes(&self.all).await? - before;
        figures.add(&format!("{DIFFERENCES} differences, until equal"), "s", took);
        let what = format!("{DIFFERENCES} differences, all that nodes said meanwhile");
        figures.add(&what, "KiB", traffic / 1024.0);
        Ok(())
    }

    async fn put_back(&self, figures: &mut Figures) -> Result<(), ClusterError> {
        let (data, copy) = (self.dir.join("data").join(NAME), self.dir.join("copy"));
        copy_directory(&data, &copy).map_err(ClusterError::io("copy a node's directory"))?;
        let node = self.start().await?;
        let mut client = HttpClient::connect(self.address()).await.map_err(failed)?;
        for number in 0..LOST_WRITES {
            put(&mut client, format_args!("lost/{number}")).await.map_err(failed)?;
        }
        wait_until_equal(&self.all).await?;
        drop((client, node));
        let put_back = fs::remove_dir_all(&data).and_then(|()| fs::rename(&copy, &data));
        put_back.map_err(ClusterError::io("put a node's directory back"))?;
        let begun = Instant::now();
        let _node = self.start().await?;
        wait_until_equal(&self.all).await?;
        let what = format!("an older copy lacks {LOST_WRITES} own writes, until equal");
        figures.add(&what, "s", begun.elapsed().as_secs_f64());
        Ok(())
    }
}

fn copy_directory(from: &Path, to: &Path) -> io::Result<()> {
    let status = Command::new("cp").arg("--archive").args([from, to]).status()?;
    status.success().then_some(()).ok_or_else(|| io::Error::other(format!("cp: {status}")))
}

/// Questions, answers and their HTTP heads since these nodes started, hellos among them.
async fn traffic_bytes(addresses: &[String]) -> Result<f64, ClusterError> {
    const COUNTED: [(&str, f64); 3] = [
        ("conuredb_replica_sent_bytes_total ", 1.0),
        ("conuredb_replica_received_bytes_total ", 1.0),
        (
            r#"conuredb_http_requests_total{route="members",method="POST",status="200"} "#,
            HEADS_BYTES,
        ),
    ];
    let mut sum = 0.0;
    for address in addresses {
        let mut client = HttpClient::connect(address).await.map_err(failed)?;
        let metrics = client.page("/metrics").await.map_err(failed)?;
        let text = String::from_utf8_lossy(&metrics.body);
        for (name, bytes) in COUNTED {
            let count = text.lines().find_map(|line| line.strip_prefix(name)?.parse::<f64>().ok());
            sum += bytes * count.unwrap_or_default();
        }
    }
    Ok(sum)
}
