//! The reference server: the `etcd` binary on the `PATH`, which `tests/conformance/etcd.sh` builds.

use std::fs::File;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use conure_harness::{DEFAULT_TIMEOUT, free_port, http, until};
use tempfile::TempDir;

/// The etcd release whose differences the module `differences` describes.
const VERSION: &str = "3.7.";

const INSTALL_HINT: &str = "this test needs etcd and etcdutl 3.7 on the PATH: export PATH=$(tests/conformance/etcd.sh):$PATH";

/// Creates a temporary directory, in memory if possible: the servers fsync every write, and nothing here has to be
/// durable.
pub fn memory_dir() -> TempDir {
    let shm = Path::new("/dev/shm");
    let temp_dir = if shm.is_dir() { tempfile::tempdir_in(shm) } else { tempfile::tempdir() };
    temp_dir.unwrap()
}

/// An etcd process. Dropping it kills the process and removes its directory.
pub struct Etcd {
    pub address: String,
    process: Child,
    temp_dir: TempDir,
}

impl Etcd {
    pub async fn start() -> Etcd {
        Etcd::start_with(None).await
    }

    /// Starts an etcd restored from `snapshot`.
    pub async fn from_snapshot(snapshot: &Path) -> Etcd {
        Etcd::start_with(Some(snapshot)).await
    }

    async fn start_with(snapshot: Option<&Path>) -> Etcd {
        let version = Command::new("etcd").arg("--version").output().expect(INSTALL_HINT);
        let version = String::from_utf8_lossy(&version.stdout);
        assert!(version.contains(&format!("Version: {VERSION}")), "{INSTALL_HINT}\n{version}");

        let temp_dir = memory_dir();
        let [client, peer] = [(); 2].map(|()| format!("http://127.0.0.1:{}", free_port().unwrap()));
        let log = File::create(temp_dir.path().join("log")).unwrap();
        let member_flags = [
            format!("--data-dir={}", temp_dir.path().join("data").display()),
            "--name=it".to_owned(),
            format!("--initial-advertise-peer-urls={peer}"),
            format!("--initial-cluster=it={peer}"),
        ];
        if let Some(snapshot) = snapshot {
            let mut restore = Command::new("etcdutl");
            restore.args(["snapshot", "restore"]).arg(snapshot);
            let output = restore.args(&member_flags).output().expect(INSTALL_HINT);
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        }
        let process = Command::new("etcd")
            .args(member_flags)
            .arg("--log-level=error")
            .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
            .args(["--listen-peer-urls", &peer])
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap_or_else(|error| panic!("{INSTALL_HINT}: {error}"));
        let address = client.trim_start_matches("http://").to_owned();
        let mut etcd = Etcd { address, process, temp_dir };
        let http = http().build().unwrap();
        until("etcd to become healthy", DEFAULT_TIMEOUT, async || {
            let exit_status = etcd.process.try_wait().unwrap();
            assert!(exit_status.is_none(), "etcd exited: {}", etcd.log());
            let health = http.get(format!("{client}/health")).send().await.ok()?;
            health.status().is_success().then_some(())
        })
        .await
        .unwrap_or_else(|error| panic!("{error}: {}", etcd.log()));
        etcd
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.temp_dir.path().join("log")).expect("read failed")
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
