//! The procedures, in an order that needs at most three copies of the data. Those that can continue are interrupted halfway.

use std::ops::Range;

use bytes::Bytes;
use conuredb::etcd::proto::{SnapshotRequest, SnapshotResponse};
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::Serialize;
use serde_json::json;

use super::meter::{Meter, Usage};
use super::site::{FIRST, SECOND, Site, name};
use crate::cluster::args::System;
use crate::cluster::client::Pair;
use crate::cluster::error::{ClientError, ClusterError};
use crate::cluster::grpc::Connection;
use crate::cluster::http::HttpClient;
use crate::data::Rng;

const VALUE_BYTES: usize = 1_000;
/// The keys are appended to this many prefixes in turn.
const PREFIXES: u64 = 1_000;
/// The length of a key and its value.
const PAIR_BYTES: u64 = 17 + VALUE_BYTES as u64;
const BATCH_KEYS: u64 = 125;
const CONCURRENT_BATCHES: usize = 6;
/// A member misses the last of this many equal parts of the data.
const MISSED_DIVISOR: u64 = 10;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Procedure {
    EtcdSnapshot,
    Join,
    CatchUp,
    BackupUpload,
    BackupVerification,
    Check,
    Restore,
}

/// Each leaves the site as the next one needs it.
pub const PROCEDURES: [Procedure; 7] = [
    Procedure::EtcdSnapshot,
    Procedure::Join,
    Procedure::CatchUp,
    Procedure::BackupUpload,
    Procedure::BackupVerification,
    Procedure::Check,
    Procedure::Restore,
];

pub struct Operator {
    site: Site,
    seed: u64,
    keys: u64,
}

impl Operator {
    /// Starts the first node, and loads the data that the second will not miss.
    pub async fn with_data(site: Site, bytes: u64, seed: u64) -> Result<Operator, ClusterError> {
        let mut operator = Operator { site, seed, keys: bytes / PAIR_BYTES };
        operator.site.start(FIRST, false)?;
        operator.site.wait_for("a leader", Site::leader).await?;
        operator.load(0..operator.missed_keys().start).await?;
        Ok(operator)
    }

    pub async fn measure(&mut self, procedure: Procedure) -> Result<Usage, ClusterError> {
        match procedure {
            Procedure::Join => self.join().await,
            Procedure::CatchUp => self.catch_up().await,
            Procedure::EtcdSnapshot => self.save_etcd_snapshot().await,
            Procedure::BackupUpload => self.upload_backup().await,
            Procedure::BackupVerification => self.verify_backup().await,
            Procedure::Check => {
                [FIRST, SECOND].into_iter().try_for_each(|node| self.site.kill(node))?;
                self.site.remove_files(SECOND)?;
                self.run_tool(vec!["check".into(), self.site.data_flag(FIRST)]).await
            }
            Procedure::Restore => {
                self.site.remove_files(FIRST)?;
                let from = format!("--from={}", self.site.location().display());
                let [node, data] = self.site.identity_flags(FIRST);
                self.run_tool(vec!["restore".into(), from, node, data]).await
            }
        }
    }

    /// Adds the second node as a non-voter, so that the first can go on without it.
    async fn join(&mut self) -> Result<Usage, ClusterError> {
        let meter = Meter::start(&mut self.site)?;
        self.site.start(SECOND, false)?;
        self.site.wait_for("the new node", async |site| site.status(SECOND).await).await?;
        let (address, request) = (self.site.http_address(FIRST), self.join_request("nonvoter"));
        // The response comes when the node has caught up, or after a timeout.
        let joining = tokio::task::spawn_local(async move {
            let mut client = HttpClient::connect(&address).await?;
            client.send("POST", "/join", request.to_string().as_bytes()).await
        });
        let usage = self.replicate(meter, self.missed_keys().start * PAIR_BYTES).await;
        joining.abort();
        usage
    }

    async fn catch_up(&mut self) -> Result<Usage, ClusterError> {
        self.site.kill(SECOND)?;
        self.load(self.missed_keys()).await?;
        let meter = Meter::start(&mut self.site)?;
        self.site.start(SECOND, false)?;
        self.replicate(meter, self.missed_keys().count() as u64 * PAIR_BYTES).await
    }

    /// Kills and restarts the second node when it has been sent half of `bytes`, and waits until it has caught up.
    async fn replicate(&mut self, meter: Meter, bytes: u64) -> Result<Usage, ClusterError> {
        let is_halfway = async |_: &Site| (meter.sent_bytes().ok()? >= bytes / 2).then_some(());
        self.site.wait_for("half of the data", is_halfway).await?;
        self.site.kill(SECOND)?;
        self.site.start(SECOND, false)?;
        let has_caught_up = async |site: &Site| {
            let (leader, member) = (site.status(FIRST).await?, site.status(SECOND).await?);
            (member["revision"].as_u64()? >= leader["revision"].as_u64()?).then_some(())
        };
        self.site.wait_for("the member to catch up", has_caught_up).await?;
        let usage = meter.finish(&mut self.site)?;
        Ok(Usage { work_ratio: Some(usage.sent_bytes as f64 / bytes as f64), ..usage })
    }

    async fn save_etcd_snapshot(&mut self) -> Result<Usage, ClusterError> {
        let meter = Meter::start(&mut self.site)?;
        let download = async {
            let connection = Connection::open(&self.site.etcd_address(FIRST)).await?;
            let method = "/etcdserverpb.Maintenance/Snapshot";
            let mut chunks =
                connection.stream::<SnapshotResponse>(method, &SnapshotRequest {}).await?;
            chunks.end_requests()?;
            while chunks.next().await?.remaining_bytes > 0 {}
            Ok(())
        };
        download.await.map_err(failed("saving an etcd snapshot"))?;
        meter.finish(&mut self.site)
    }

    /// Turns the continuous backup on, and changes the leader halfway through its first snapshot.
    async fn upload_backup(&mut self) -> Result<Usage, ClusterError> {
        const UPLOADED: &str = "backup_uploaded_bytes_total";
        let promotion = self.site.post(FIRST, "/join", &self.join_request("voter")).await;
        promotion.map_err(failed("promoting the second node"))?;
        [FIRST, SECOND].into_iter().try_for_each(|node| self.site.kill(node))?;
        let meter = Meter::start(&mut self.site)?;
        [FIRST, SECOND].into_iter().try_for_each(|node| self.site.start(node, true))?;
        self.wait_for_metric(UPLOADED, self.bytes() / 2).await?;
        let leader = self.site.wait_for("a leader", Site::leader).await?;
        let transfer =
            self.site.post(leader, "/transfer", &json!({ "ID": name(1 - leader) })).await;
        transfer.map_err(failed("changing the leader"))?;
        self.wait_for_metric("backup_snapshots_total", 1).await?;
        let uploaded_bytes = self.site.sum_of_metric(UPLOADED).await;
        let usage = meter.finish(&mut self.site)?;
        let work_ratio = Some(uploaded_bytes as f64 / self.bytes() as f64);
        Ok(Usage { sent_bytes: usage.sent_bytes + uploaded_bytes, work_ratio, ..usage })
    }

    /// Waits for the verification of that snapshot, and kills and restarts its leader halfway.
    async fn verify_backup(&mut self) -> Result<Usage, ClusterError> {
        const VERIFIED: &str = "backup_verified_bytes_total";
        let meter = Meter::start(&mut self.site)?;
        self.wait_for_metric(VERIFIED, self.bytes() / 2).await?;
        let leader = self.site.wait_for("a leader", Site::leader).await?;
        let earlier_bytes = self.site.metric(leader, VERIFIED).await;
        self.site.kill(leader)?;
        self.site.start(leader, true)?;
        self.wait_for_metric("backup_verified_timestamp_seconds", 1).await?;
        let verified_bytes = earlier_bytes + self.site.sum_of_metric(VERIFIED).await;
        let work_ratio = Some(verified_bytes as f64 / self.bytes() as f64);
        Ok(Usage { work_ratio, ..meter.finish(&mut self.site)? })
    }

    async fn run_tool(&mut self, arguments: Vec<String>) -> Result<Usage, ClusterError> {
        let meter = Meter::start(&mut self.site)?;
        self.site.run_tool(&arguments).await?;
        meter.finish(&mut self.site)
    }

    async fn wait_for_metric(&mut self, name: &str, least: u64) -> Result<(), ClusterError> {
        let is_reached =
            async |site: &Site| (site.sum_of_metric(name).await >= least).then_some(());
        self.site.wait_for(name, is_reached).await
    }

    async fn load(&self, keys: Range<u64>) -> Result<(), ClusterError> {
        let load = async {
            let connection = &Connection::open(&self.site.etcd_address(FIRST)).await?;
            let batches = keys.clone().step_by(BATCH_KEYS as usize).map(|first| {
                Vec::from_iter((first..keys.end.min(first + BATCH_KEYS)).map(|key| self.pair(key)))
            });
            let put = async |pairs| connection.put_all(pairs).await.map(drop);
            stream::iter(batches).map(Ok).try_for_each_concurrent(CONCURRENT_BATCHES, put).await
        };
        load.await.map_err(failed("loading the keys"))
    }

    /// Returns a key with a value that does not compress.
    fn pair(&self, number: u64) -> Pair {
        let mut rng = Rng::new(self.seed, number);
        let value = (0..VALUE_BYTES / 8).flat_map(|_| rng.next().to_le_bytes());
        (format!("app/{:03}/{number:09}", number % PREFIXES).into(), Bytes::from_iter(value))
    }

    fn join_request(&self, suffrage: &str) -> serde_json::Value {
        json!({ "ID": name(SECOND), "RaftAddr": self.site.raft_address(SECOND), "Suffrage": suffrage })
    }

    fn bytes(&self) -> u64 {
        self.keys * PAIR_BYTES
    }

    fn missed_keys(&self) -> Range<u64> {
        self.keys - self.keys / MISSED_DIVISOR..self.keys
    }
}

fn failed(operation: &'static str) -> impl FnOnce(ClientError) -> ClusterError {
    move |source| ClusterError::Request { system: System::Conure, operation, key: None, source }
}
