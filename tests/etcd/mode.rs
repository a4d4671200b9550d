//! etcd mode: the binary under the name `etcd`, with etcd's flags.

mod accounts;
mod recovery;
mod security;
mod settings;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::os::unix::net::UnixDatagram;

use conure_harness::node::clean_command;
use conure_harness::timeouts::STABLE_TIMEOUTS;
use conure_harness::{DEFAULT_TIMEOUT, free_port, until};
use conuredb::etcd::proto::*;
use tempfile::TempDir;
use tokio::process::{Child, Command};

use crate::etcd::client::{Client, get, put};
use crate::etcd::etcdctl::{Etcdctl, text};
use crate::etcd::members::{add_member, members, promote, remove, wait_until_started};
use crate::etcd::txn::{read, txn_if};

struct Process {
    name: &'static str,
    home: TempDir,
    client: String,
    peer: String,
    variables: Vec<(&'static str, String)>,
    child: Option<Child>,
}

fn free_address() -> String {
    format!("127.0.0.1:{}", free_port().unwrap())
}

impl Process {
    fn new(name: &'static str) -> Process {
        let home = tempfile::tempdir().unwrap();
        symlink(env!("CARGO_BIN_EXE_conure-db"), home.path().join("etcd")).unwrap();
        let peer = format!("http://{}", free_address());
        Process { name, home, client: free_address(), peer, variables: Vec::new(), child: None }
    }

    /// Starts the process with its name and URLs in variables, which `flags` override.
    fn spawn(&mut self, flags: &str) {
        let path = |name| self.home.path().join(name);
        let mut command = Command::from(clean_command(&path("etcd")));
        command.envs(STABLE_TIMEOUTS).env("NOTIFY_SOCKET", path("notify")).envs([
            ("ETCD_NAME", self.name),
            ("ETCD_LISTEN_CLIENT_URLS", &format!("http://{}", self.client)),
            ("ETCD_LISTEN_PEER_URLS", &self.peer),
            ("ETCD_INITIAL_ADVERTISE_PEER_URLS", &self.peer),
            // The container image sets this.
            ("CONURE_HTTP_ADDR", &free_address()),
        ]);
        command.envs(self.variables.clone());
        command.args(flags.split_whitespace()).current_dir(&self.home).kill_on_drop(true);
        self.child = Some(command.stderr(File::create(path("log")).unwrap()).spawn().unwrap());
    }

    fn log(&self) -> String {
        fs::read_to_string(self.home.path().join("log")).unwrap()
    }

    async fn wait_for_log(&self, text: &str) {
        let result =
            until(text, DEFAULT_TIMEOUT, async || self.log().contains(text).then_some(())).await;
        result.unwrap_or_else(|error| panic!("{error}\n{}", self.log()));
    }

    /// Runs `etcdctl`, which must succeed, and returns its output.
    async fn ctl(&self, line: &str) -> String {
        let output = Etcdctl { endpoint: self.client.clone() }
            .run(&format!("--dial-timeout=30s --command-timeout=30s {line}"))
            .await;
        assert!(output.status.success(), "{line}: {}\n{}", text(&output.stderr), self.log());
        text(&output.stdout)
    }

    async fn kill(&mut self) {
        self.child.take().unwrap().kill().await.unwrap();
    }

    async fn ready(&self) -> Client {
        self.wait_for_log("ready to serve client requests").await;
        Client::connect(&self.client).await
    }

    async fn exit_code(&mut self) -> Option<i32> {
        let child = self.child.as_mut().unwrap();
        until("the exit", DEFAULT_TIMEOUT, async || child.try_wait().unwrap()).await.unwrap().code()
    }

    fn listening_sockets(&self) -> usize {
        let pid = self.child.as_ref().unwrap().id().unwrap();
        let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).unwrap().flatten();
        let open: BTreeSet<_> = descriptors.flat_map(|it| fs::read_link(it.path())).collect();
        let table = ["/proc/net/tcp", "/proc/net/tcp6"]
            .map(|it| fs::read_to_string(it).unwrap_or_default())
            .concat();
        let rows = table.lines().map(|line| Vec::from_iter(line.split_whitespace()));
        let listening =
            rows.filter(|row| row[3] == "0A").map(|row| format!("socket:[{}]", row[9]).into());
        open.intersection(&listening.collect()).count()
    }
}

fn initial_cluster<'a>(processes: impl IntoIterator<Item = &'a Process>) -> String {
    let items = processes.into_iter().map(|it| format!("{}={}", it.name, it.peer));
    format!("--initial-cluster={}", Vec::from_iter(items).join(","))
}

async fn wait_for_voters(client: &mut Client, count: usize) -> Vec<Member> {
    let is_complete = |all: &Vec<Member>| {
        all.len() == count && all.iter().all(|it| !it.is_learner && !it.client_urls.is_empty())
    };
    until("all voters", DEFAULT_TIMEOUT, async || members(client).await.ok().filter(is_complete))
        .await
        .unwrap()
}

/// Starts a new cluster, and returns its members once all vote.
async fn start_cluster(all: &mut [Process], flags: &str) -> Vec<Member> {
    let flags = format!("{} {flags}", initial_cluster(&*all));
    all.iter_mut().for_each(|process| process.spawn(&flags));
    wait_for_voters(&mut all[0].ready().await, all.len()).await
}

async fn status_of(url: String) -> u16 {
    conure_harness::http().build().unwrap().get(url).send().await.unwrap().status().as_u16()
}

#[tokio::test]
async fn undo_reverses_a_delete_through_any_member() {
    let (mut all, addresses) = (["a", "b"].map(Process::new), [free_address(), free_address()]);
    let list = initial_cluster(&all);
    for (process, http) in all.iter_mut().zip(&addresses) {
        process.spawn(&format!("{list} --http-addr {http}"));
    }
    wait_for_voters(&mut all[0].ready().await, 2).await;
    for (process, http) in all.iter().zip(&addresses) {
        let mut client = process.ready().await;
        let revision = client.put(put("app/k", "v")).await.header.unwrap().revision.to_string();
        client
            .delete(DeleteRangeRequest {
                key: "app/".into(),
                range_end: "app0".into(),
                prev_kv: false,
            })
            .await;
        assert!(process.log().contains(&format!("undo with --revision {revision}")));
        let mut shell = Command::from(clean_command(env!("CARGO_BIN_EXE_conuresh").as_ref()));
        let output = shell
            .args(["--server", http, "undo", "--prefix", "app/", "--revision", &revision])
            .output()
            .await
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        assert_eq!(client.get("app/k").await.unwrap().value, "v");
    }
}

#[tokio::test]
async fn cluster_forms_and_replaces_a_member() {
    let mut all = ["a", "b", "c"].map(Process::new);
    for _ in 0..3 {
        // Each member lists itself first.
        let list = initial_cluster(&all);
        all[0].spawn(&list);
        all.rotate_left(1);
    }
    let mut client = all[0].ready().await;
    let before = wait_for_voters(&mut client, 3).await;
    client.put(put("k", "v")).await;

    all[1].kill().await;
    all[1].spawn("--initial-advertise-peer-urls= --initial-cluster=gone=http://gone:1");
    all[1].ready().await;
    let remembered = format!("listening for peers at {}", &all[1].peer["http://".len()..]);
    assert!(all[1].log().contains(&remembered), "{}", all[1].log());

    remove(&mut client, before[2].id).await;
    assert_eq!(all[2].exit_code().await, Some(0));
    all[2] = Process::new("d");
    let id = add_member(&mut client, all[2].peer.clone(), true).await.id;
    let list = initial_cluster(&all);
    all[2].spawn(&format!("{list} --initial-cluster-state existing"));
    assert!(wait_until_started(&mut client, id).await.is_learner);
    promote(&mut client, id).await.unwrap();
    assert_eq!(all[2].ready().await.get("k").await.unwrap().value, "v");
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn flags_choose_ports_and_limits() {
    let mut process = Process::new("a");
    let systemd = UnixDatagram::bind(process.home.path().join("notify")).unwrap();
    let [second, metrics, peer] = [(); 3].map(|()| free_address());
    process.spawn(&format!(
        "--listen-client-urls http://{},http://{second} --advertise-client-urls=http://0.0.0.0:1,http://b:2 \
         --listen-peer-urls {},http://{peer} --listen-metrics-urls=http://{metrics} -snapshot-count 5 \
         --max-txn-ops=200 --enable-grpc-gateway=false",
        process.client, process.peer
    ));
    let mut client = process.ready().await;
    let mut message = [0; 7];
    systemd.set_read_timeout(Some(DEFAULT_TIMEOUT)).unwrap();
    systemd.recv(&mut message).unwrap();
    assert_eq!(&message, b"READY=1");
    // The kernel's table may skip a row while other tests change it.
    assert_eq!((0..5).map(|_| process.listening_sockets()).max(), Some(5));
    assert_eq!(process.log().matches("no effect in ConureDB: --snapshot-count").count(), 1);
    assert!(process.home.path().join("a.etcd/identity").exists());
    let listed = wait_for_voters(&mut Client::connect(&second).await, 1).await;
    assert_eq!(listed[0].client_urls, ["http://0.0.0.0:1", "http://b:2"]);

    let reads = |count| txn_if(Vec::new(), vec![read(get("k")); count], Vec::new());
    client.txn(reads(200)).await;
    assert!(client.try_txn(reads(201)).await.is_err());
    let large = PutRequest { value: vec![0; 1_572_864].into(), ..put("k", "") };
    assert_eq!(
        client.try_put(large).await.unwrap_err().message(),
        "etcdserver: request is too large"
    );
    assert_eq!(status_of(format!("http://{second}/v3/kv/range")).await, 404);
    assert_eq!(status_of(format!("http://{metrics}/readyz")).await, 200);
    assert!(Client::connect(&metrics).await.try_range(get("k")).await.is_err());
}

#[tokio::test]
async fn bad_input_is_explained_and_changes_no_file() {
    let mut process = Process::new("a");
    fs::create_dir_all(process.home.path().join("old/member/wal")).unwrap();
    fs::write(process.home.path().join("old/member/wal/0-0.wal"), "").unwrap();
    let https = format!("--listen-client-urls=https://{}", process.client);
    for (flags, expected) in [
        ("--initial-cluster=b=http://127.0.0.1:1", "has no member named a, only b"),
        ("--initial-cluster=a=http://127.0.0.1:1", "but --initial-advertise-peer-urls is"),
        ("--initial-cluster=a=http://x:1,b=http://x:1", "repeats a name or URL"),
        ("--initial-cluster-state=old", "expected new or existing"),
        ("--listen-peer-urls=https://127.0.0.1:1", "use https for all peer URLs or for none"),
        ("--listen-client-urls=unix://socket:0", "the scheme must be http or https"),
        (&https, "needs --cert-file"),
        (&format!("{https} --cert-file=a.crt --key-file=a.key"), "a.crt cannot be read"),
        (
            &format!("{https} --cert-file=a --key-file=b --client-cert-auth"),
            "needs --trusted-ca-file",
        ),
        ("--client-cert-auth", "listen on an https URL"),
        ("--data-dir=old", "restore --from-etcd"),
        ("--auth-token=jwt,pub-key=a.pem", "signed elsewhere"),
        ("--peer-cert-allowed-cn=a", "listen on an https URL"),
        (
            &format!("{https} --auto-tls --client-cert-allowed-hostname=a"),
            "needs --trusted-ca-file",
        ),
        ("--name=a\u{1b}", "without control characters"),
        ("--election-timeout=100", "(--election-timeout)"),
        ("--set=seeds=http://a:1", "seeds cannot be set in etcd mode"),
        ("--config-file=missing.yml", "cannot read missing.yml"),
        (&format!("--listen-metrics-urls={}", process.peer), "--listen-peer-urls: cannot listen"),
    ] {
        process.spawn(flags);
        assert!(matches!(process.exit_code().await, Some(1 | 2)), "{flags}");
        assert!(process.log().contains(expected), "{flags}: {}", process.log());
        let entries = |name| fs::read_dir(process.home.path().join(name)).unwrap().count();
        assert_eq!((entries(""), entries("old")), (3, 1), "{flags}");
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn doctor_works_on_the_etcd_port_and_a_restart_never_lowers_the_revision() {
    let mut all = ["a", "b"].map(Process::new);
    let list = initial_cluster(&all);
    all.iter_mut().for_each(|process| process.spawn(&list));
    let mut client = all[0].ready().await;
    wait_for_voters(&mut client, 2).await;
    client.put(put("k", "v")).await;
    let mut doctor = Command::from(clean_command(env!("CARGO_BIN_EXE_conuresh").as_ref()));
    doctor.args(["--server", &all[0].client, "doctor"]);
    let mut wait_for_exit_code = async |code| {
        let has_code =
            async || (doctor.output().await.unwrap().status.code() == Some(code)).then_some(());
        until("the verdict", DEFAULT_TIMEOUT, has_code).await.unwrap();
    };
    wait_for_exit_code(0).await;

    for process in &mut all {
        process.kill().await;
    }
    fs::write(all[0].home.path().join("a.etcd/commit"), "").unwrap();
    all[0].spawn(&list);
    wait_for_exit_code(9).await;
    let mut client = Client::connect(&all[0].client).await;
    let status: Result<StatusResponse, _> =
        client.unary("/etcdserverpb.Maintenance/Status", StatusRequest {}).await;
    assert!(status.unwrap_err().message().contains("may lack writes that it served before"));
}
