//! Compatibility with metaStore, a separate key-value store whose flags and requests `conure-db metastore` accepts. The
//! tests use the commands that metaStore users type.

use std::fs::File;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus};

use conure_harness::free_port;
use reqwest::Method;
use tempfile::TempDir;

use crate::harness::process::{conuresh_at, run, until};

/// Several nodes that share a working directory, as if started from one shell.
struct MetaStores {
    work_dir: TempDir,
    http: reqwest::Client,
    /// The peer port and the client port of each node.
    ports: Vec<(u16, u16)>,
    processes: Vec<Option<Child>>,
}

impl MetaStores {
    fn new(count: usize) -> MetaStores {
        let work_dir = tempfile::tempdir().unwrap();
        symlink(env!("CARGO_BIN_EXE_conure-db"), work_dir.path().join("metaStore")).unwrap();
        let port = || free_port().unwrap();
        MetaStores {
            work_dir,
            http: conure_harness::http().build().unwrap(),
            ports: (0..count).map(|_| (port(), port())).collect(),
            processes: (0..count).map(|_| None).collect(),
        }
    }

    fn peer_url(&self, id: usize) -> String {
        format!("http://127.0.0.1:{}", self.ports[id - 1].0)
    }

    /// Runs `metaStore --id ID --cluster …` with the first `peer_count` peer URLs.
    fn start(&mut self, id: usize, peer_count: usize, extra_args: &[&str]) {
        let cluster: Vec<String> = (1..=peer_count).map(|id| self.peer_url(id)).collect();
        let log = File::create(self.log_path(id)).unwrap();
        let mut command = Command::new(self.work_dir.path().join("metaStore"));
        command.env_clear().current_dir(self.work_dir.path()).stderr(log);
        command.envs(conure_harness::node::worker_environment());
        command.args(["--id", &id.to_string(), "--cluster", &cluster.join(",")]);
        command.args(["--port", &self.ports[id - 1].1.to_string()]).args(extra_args);
        self.processes[id - 1] = Some(command.spawn().unwrap());
    }

    fn log_path(&self, id: usize) -> PathBuf {
        self.work_dir.path().join(format!("log-{id}"))
    }

    fn kill(&mut self, id: usize) {
        let mut process = self.processes[id - 1].take().expect("the node is running");
        process.kill().and_then(|()| process.wait()).unwrap();
    }

    async fn wait_for_exit(&mut self, id: usize) -> ExitStatus {
        let process = self.processes[id - 1].as_mut().expect("the node is running");
        let status = until("the process to exit", async || process.try_wait().unwrap()).await;
        self.processes[id - 1] = None;
        status
    }

    /// Sends a request to node `id` and returns the status and body. If there is no response, the status is 0.
    async fn request(&self, id: usize, method: Method, path: &str, body: &str) -> (u16, String) {
        let url = format!("http://127.0.0.1:{}/{path}", self.ports[id - 1].1);
        match self.http.request(method, url).body(body.to_owned()).send().await {
            Ok(reply) => (reply.status().as_u16(), reply.text().await.unwrap()),
            Err(_) => (0, String::new()),
        }
    }

    /// Retries a put until it succeeds: the cluster may not have a leader yet.
    async fn put(&self, id: usize, key: &str, value: &str) {
        let try_put =
            async || (self.request(id, Method::PUT, key, value).await.0 == 204).then_some(());
        until("a put", try_put).await;
    }

    async fn wait_for(&self, id: usize, key: &str, value: &str) {
        let expected = (200, value.to_owned());
        let has_value =
            async || (self.request(id, Method::GET, key, "").await == expected).then_some(());
        until(&format!("{key} at {id}"), has_value).await;
    }

    /// Waits until the regular HTTP API at `http_addr` lists three voters. Until then, the cluster may have only two.
    async fn wait_for_three_voters(&self, http_addr: &str) {
        let members = format!("http://{http_addr}/raft/config");
        until("three voters", async || {
            let config = self.http.get(&members).send().await.ok()?.text().await.ok()?;
            (config.matches(r#""voter""#).count() == 3).then_some(())
        })
        .await;
    }

    fn has_file(&self, file: &str) -> bool {
        self.work_dir.path().join(file).is_file()
    }
}

impl Drop for MetaStores {
    fn drop(&mut self) {
        for (index, process) in self.processes.iter_mut().enumerate() {
            if let Some(process) = process {
                let _ = process.kill();
                let _ = process.wait();
            }
            if std::thread::panicking() {
                let log = std::fs::read_to_string(
                    self.work_dir.path().join(format!("log-{}", index + 1)),
                );
                eprintln!("──── log of {}:\n{}", index + 1, log.unwrap_or_default());
            }
        }
    }
}

fn trim_body(reply: (u16, String)) -> (u16, String) {
    (reply.0, reply.1.trim_end().to_owned())
}

#[tokio::test]
async fn single_store_persists_in_metastore_directories() {
    let mut store = MetaStores::new(1);
    store.start(1, 1, &[]);
    store.put(1, "my-key", "hello").await;
    assert_eq!(store.request(1, Method::GET, "my-key", "").await, (200, "hello".into()));
    assert!(store.has_file("metaStore-1/identity") && store.has_file("metaStore-1-snap/conure.db"));

    // The key is everything after the first slash, and may contain any bytes.
    store.put(1, "a/b?c=d&e", "odd").await;
    store.put(1, "join", "a key as well").await;
    store.kill(1);
    store.start(1, 1, &[]);
    for (key, value) in [("my-key", "hello"), ("a/b%3Fc=d%26e", "odd"), ("join", "a key as well")] {
        store.wait_for(1, key, value).await;
    }

    let send = async |method, path| trim_body(store.request(1, method, path, "").await);
    assert_eq!(send(Method::GET, "none").await, (404, "Failed to GET".into()));
    for (method, path, status, prefix) in [
        (Method::POST, "my-key", 400, "Failed on POST: "),
        (Method::POST, "4", 400, "Failed on POST: "),
        (Method::DELETE, "my-key", 400, "Failed on DELETE: "),
        (Method::DELETE, "9", 404, "Failed on DELETE: "),
        (Method::DELETE, "1", 409, "Failed on DELETE: "),
        (Method::PUT, "", 400, "Failed on PUT: "),
        (Method::PATCH, "my-key", 405, "Failed on "),
    ] {
        let (actual, text) = send(method.clone(), path).await;
        assert_eq!(actual, status, "{method} /{path}: {text}");
        assert!(text.starts_with(prefix), "{method} /{path}: {text}");
    }
    assert!(send(Method::DELETE, "my-key").await.1.contains("conuresh delete"));
}

#[cfg(feature = "rocksdb")]
#[tokio::test]
async fn rocksdb_store_persists_in_metastore_directory() {
    let mut store = MetaStores::new(1);
    store.start(1, 1, &["--rocksdb"]);
    store.put(1, "my-key", "hello").await;
    assert!(store.has_file("data/1/identity") && store.has_file("data/1/rocks/CURRENT"));
    store.kill(1);
    store.start(1, 1, &["--rocksdb"]);
    store.wait_for(1, "my-key", "hello").await;
    store.put(1, "my-key", "bar").await;
    store.wait_for(1, "my-key", "bar").await;
}

#[tokio::test]
async fn single_store_accepts_its_first_request() {
    let mut store = MetaStores::new(1);
    store.start(1, 1, &[]);
    let try_put = async || {
        let reply = store.request(1, Method::PUT, "my-key", "hello").await;
        (reply.0 != 0).then_some(reply)
    };
    assert_eq!(until("a response", try_put).await, (204, String::new()));
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn cluster_survives_node_loss_and_changes_members() {
    let mut stores = MetaStores::new(4);
    let http_addr = format!("127.0.0.1:{}", free_port().unwrap());
    for (id, extra_args) in [(3, &[][..]), (1, &["--http-addr", &http_addr]), (2, &[])] {
        stores.start(id, 3, extra_args);
    }
    stores.put(1, "my-key", "foo").await;
    stores.wait_for_three_voters(&http_addr).await;
    for arguments in [&["members"][..], &["top", "--once"]] {
        let listing = run(conuresh_at(&http_addr, arguments)).await;
        let text = String::from_utf8_lossy(&listing.stdout);
        assert!(listing.status.success() && !text.contains("unexpected response"), "{listing:?}");
    }
    stores.kill(2);
    stores.put(1, "my-key", "bar").await;
    stores.wait_for(3, "my-key", "bar").await;
    stores.start(2, 3, &[]);
    stores.wait_for(2, "my-key", "bar").await;

    // The member is added before it is started.
    let url = stores.peer_url(4);
    let added = until("a leader to add the member", async || {
        Some(stores.request(1, Method::POST, "4", &url).await)
            .filter(|(status, _)| !matches!(status, 503 | 504))
    });
    assert_eq!(added.await, (204, String::new()));
    stores.start(4, 4, &["--join"]);
    stores.wait_for(4, "my-key", "bar").await;

    let try_remove = async || {
        matches!(stores.request(1, Method::DELETE, "3", "").await.0, 204 | 404).then_some(())
    };
    // 404 follows an attempt whose outcome was unknown.
    until("the removal", try_remove).await;
    assert!(stores.wait_for_exit(3).await.success());
    stores.put(2, "my-key", "baz").await;
    stores.wait_for(4, "my-key", "baz").await;
    stores.start(3, 3, &[]);
    assert!(
        stores.wait_for_exit(3).await.success(),
        "a removed node must exit again after a restart"
    );
}

#[tokio::test]
async fn wiped_first_store_rejoins_instead_of_bootstrapping() {
    let mut stores = MetaStores::new(3);
    for id in [1, 2] {
        stores.start(id, 3, &[]);
    }
    let missing_peer = format!("127.0.0.1:{}", stores.ports[2].0);
    let is_logged = async || {
        std::fs::read_to_string(stores.log_path(1))
            .ok()
            .filter(|log| log.contains(&missing_peer))
            .map(|_| ())
    };
    until("the log to name the missing third node", is_logged).await;
    let http_addr = format!("127.0.0.1:{}", free_port().unwrap());
    stores.start(3, 3, &["--http-addr", &http_addr]);
    stores.put(3, "key", "kept").await;
    stores.wait_for_three_voters(&http_addr).await;
    stores.kill(1);
    for directory in ["metaStore-1", "metaStore-1-snap"] {
        std::fs::remove_dir_all(stores.work_dir.path().join(Path::new(directory)))
            .expect("the directory is removed");
    }
    stores.start(1, 3, &[]);
    stores.wait_for(1, "key", "kept").await;
}
