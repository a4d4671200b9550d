//! Nodes of an eventually consistent store, started as a user would from one shell.

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Child, Command};

use conure_harness::{free_port, send_signal};
use reqwest::{Method, StatusCode};
use rustix::process::{Pid, Signal};
use serde_json::Value;
use tempfile::TempDir;

use crate::harness::process::until;

/// Several nodes that share a working directory. Each uses the example configuration file from the documentation of the
/// KVS project, with a different port. Nodes are identified by their number, starting at 1.
pub struct KvsNodes {
    pub work_dir: TempDir,
    pub http: reqwest::Client,
    ports: Vec<u16>,
    pub processes: Vec<Option<Child>>,
}

impl KvsNodes {
    pub fn new(count: usize) -> KvsNodes {
        let work_dir = tempfile::tempdir().unwrap();
        symlink(env!("CARGO_BIN_EXE_conure-db"), work_dir.path().join("kvs")).unwrap();
        KvsNodes {
            work_dir,
            http: conure_harness::http().build().unwrap(),
            ports: (0..count).map(|_| free_port().unwrap()).collect(),
            processes: (0..count).map(|_| None).collect(),
        }
    }

    /// Starts `count` nodes, each with the preceding nodes as its seeds.
    pub fn start_all(count: usize) -> KvsNodes {
        let mut nodes = KvsNodes::new(count);
        (1..=count).for_each(|id| nodes.configure(id, id - 1, ""));
        (1..=count).for_each(|id| nodes.start(id));
        nodes
    }

    pub fn address(&self, id: usize) -> String {
        format!("127.0.0.1:{}", self.ports[id - 1])
    }

    /// Writes `nodeID.yaml` with the first `seeds` nodes as its seeds.
    pub fn configure(&self, id: usize, seeds: usize, extra_config: &str) {
        let port = self.ports[id - 1];
        let seeds: Vec<String> =
            (1..=seeds).map(|seed| format!("{:?}", self.address(seed))).collect();
        let text = format!(
            "# node{id}.yaml\nnode_id: \"node{id}\" \nport: {port}\nseed_nodes: [{}]  # Points to node1\n{extra_config}",
            seeds.join(", ")
        );
        fs::write(self.work_dir.path().join(format!("node{id}.yaml")), text).unwrap();
    }

    /// Sets the binary for nodes started from now on.
    #[allow(dead_code, reason = "only the upgrade suite uses it")]
    pub fn set_program(&self, program: &Path) {
        let link = self.work_dir.path().join("kvs");
        fs::remove_file(&link).and_then(|()| symlink(program, &link)).unwrap();
    }

    pub fn start(&mut self, id: usize) {
        self.start_with(id, &[]);
    }

    /// Starts a node with additional environment variables.
    pub fn start_with(&mut self, id: usize, environment: &[(&str, String)]) {
        let log = File::create(self.work_dir.path().join(format!("log-{id}"))).unwrap();
        let link = self.work_dir.path().join("kvs");
        // Release 0.8 refuses the setting.
        let is_current =
            fs::read_link(&link).unwrap() == Path::new(env!("CARGO_BIN_EXE_conure-db"));
        let mut command = Command::new(link);
        command
            .env_clear()
            .envs(conure_harness::node::worker_environment())
            .envs(is_current.then_some(conure_harness::node::NO_LISTENING))
            .current_dir(self.work_dir.path())
            .stderr(log)
            .arg(format!("node{id}.yaml"));
        command.envs(environment.iter().map(|(name, value)| (name, value)));
        self.processes[id - 1] = Some(command.spawn().unwrap());
    }

    pub fn kill(&mut self, id: usize) {
        let mut process = self.processes[id - 1].take().expect("the node is running");
        process.kill().and_then(|()| process.wait()).unwrap();
    }

    pub fn signal(&self, id: usize, signal: Signal) {
        let process = self.processes[id - 1].as_ref().expect("the node is running");
        let pid = Pid::from_raw(process.id() as i32).unwrap();
        send_signal(pid, signal).expect("the node is running");
    }

    pub fn log(&self, id: usize) -> String {
        fs::read_to_string(self.work_dir.path().join(format!("log-{id}"))).unwrap_or_default()
    }

    /// Sends a request to node `id`. If there is no response, returns `BAD_GATEWAY` and an empty body.
    pub async fn request(
        &self,
        id: usize,
        method: Method,
        path: &str,
        body: &str,
    ) -> (StatusCode, String) {
        let url = format!("http://{}{path}", self.address(id));
        match self.http.request(method, url).body(body.to_owned()).send().await {
            Ok(reply) => (reply.status(), reply.text().await.unwrap()),
            Err(_) => (StatusCode::BAD_GATEWAY, String::new()),
        }
    }

    pub async fn get(&self, id: usize, path: &str) -> Value {
        serde_json::from_str(&self.request(id, Method::GET, path, "").await.1).unwrap_or_default()
    }

    /// Retries a put until the node accepts it, and returns the UUID.
    pub async fn put(&self, id: usize, key: &str, value: &Value) -> String {
        until("a put", async || {
            let (status, body) =
                self.request(id, Method::PUT, &format!("/kv/{key}"), &value.to_string()).await;
            let body: Value = serde_json::from_str(&body).ok()?;
            (status == StatusCode::OK).then(|| body["uuid"].as_str().unwrap().to_owned())
        })
        .await
    }

    pub async fn wait_for(&self, id: usize, path: &str, predicate: impl Fn(&Value) -> bool) {
        until(&format!("{path} at node {id}"), async || {
            predicate(&self.get(id, path).await).then_some(())
        })
        .await;
    }

    pub async fn wait_until_equal(&self, ids: &[usize]) {
        until("all nodes to converge", async || {
            let first = self.get(ids[0], "/members/digest").await;
            for id in ids {
                if first["digest"].is_null() || self.get(*id, "/members/digest").await != first {
                    return None;
                }
            }
            Some(())
        })
        .await;
    }
}

impl Drop for KvsNodes {
    fn drop(&mut self) {
        for index in 0..self.processes.len() {
            if let Some(process) = &mut self.processes[index] {
                let _ = process.kill();
                let _ = process.wait();
            }
            if std::thread::panicking() {
                eprintln!("──── log of node {}:\n{}", index + 1, self.log(index + 1));
            }
        }
    }
}
