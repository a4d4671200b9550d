//! A backup location for one test: a directory, or a server on loopback. Credentials are fixed, so no process asks a
//! metadata service.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use futures_util::TryStreamExt;
use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::prefix::PrefixStore;
use object_store::{ObjectStore, ObjectStoreExt};
use rustix::process::{Pid, Signal, kill_process};

use crate::cluster::tools::{Scratch, files_in, outcome};
use crate::harness::process::{Node, conure_db, new_process, until};

const AZURE_KEY: &str = "dGVzdC1zZWNyZXQ=";
pub const CREDENTIALS: [(&str, &str); 4] = [
    ("AWS_ACCESS_KEY_ID", "tester"),
    ("AWS_SECRET_ACCESS_KEY", "test-secret"),
    ("AZURE_STORAGE_ACCOUNT_NAME", "tester"),
    ("AZURE_STORAGE_ACCOUNT_KEY", AZURE_KEY),
];

pub struct Bucket {
    pub url: String,
    server: Option<(Child, Box<dyn ObjectStore>)>,
    pub scratch: Scratch,
}

fn port() -> u16 {
    conure_harness::free_port().unwrap()
}

impl Bucket {
    pub fn directory() -> Bucket {
        let scratch = Scratch::new();
        std::fs::create_dir(scratch.path("bucket")).unwrap();
        Bucket { url: scratch.path("bucket"), server: None, scratch }
    }

    pub async fn rclone() -> Bucket {
        let (bucket, port, mut command) = (Bucket::directory(), port(), Command::new("rclone"));
        command.args([
            "serve",
            "s3",
            "--auth-key=tester,test-secret",
            &format!("--addr=127.0.0.1:{port}"),
            ".",
        ]);
        bucket.serve(command, port).await
    }

    pub async fn seaweedfs() -> Bucket {
        let (bucket, s3_port, mut command) = (Bucket::directory(), port(), Command::new("weed"));
        command.args([
            "server",
            "-s3",
            "-ip=127.0.0.1",
            "-ip.bind=127.0.0.1",
            "-master.telemetry=false",
        ]);
        command.args([
            "-s3.port.iceberg=0",
            "-master.volumeSizeLimitMB=64",
            "-volume.max=64",
            "-dir",
            &bucket.url,
        ]);
        for (service, http) in
            [("master", port()), ("volume", port()), ("filer", port()), ("s3", s3_port)]
        {
            command.args([
                format!("-{service}.port={http}"),
                format!("-{service}.port.grpc={}", port()),
            ]);
        }
        bucket.serve(command, s3_port).await
    }

    pub async fn azurite() -> Bucket {
        let _ = conuredb::client::crypto().install_default();
        let (mut bucket, port, mut command) =
            (Bucket::directory(), port(), Command::new("azurite-blob"));
        command.args([
            "--blobHost=127.0.0.1",
            &format!("--blobPort={port}"),
            "--inMemoryPersistence",
            "--disableTelemetry",
            "--skipApiVersionCheck",
        ]);
        command
            .current_dir(&bucket.url)
            .env("AZURITE_ACCOUNTS", format!("tester:{AZURE_KEY}"))
            .stdout(Stdio::null());
        let endpoint = format!("http://127.0.0.1:{port}/tester");
        let builder = MicrosoftAzureBuilder::new()
            .with_account("tester")
            .with_access_key(AZURE_KEY)
            .with_container_name("bucket");
        let store = builder.with_allow_http(true).with_endpoint(endpoint.clone()).build().unwrap();
        bucket.server = Some((command.spawn().unwrap(), Box::new(PrefixStore::new(store, "prod"))));
        let container =
            format!(":azureblob,account=tester,key='{AZURE_KEY}',endpoint='{endpoint}':bucket");
        until("the container", async || {
            Command::new("rclone")
                .args(["mkdir", &container])
                .output()
                .unwrap()
                .status
                .success()
                .then_some(())
        })
        .await;
        bucket.url = format!("az://bucket/prod?endpoint={endpoint}");
        bucket
    }

    async fn serve(mut self, mut command: Command, port: u16) -> Bucket {
        let _ = conuredb::client::crypto().install_default();
        command
            .current_dir(self.scratch.path(""))
            .envs(CREDENTIALS)
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let endpoint = format!("http://127.0.0.1:{port}");
        let builder = AmazonS3Builder::new()
            .with_bucket_name("bucket")
            .with_allow_http(true)
            .with_endpoint(&endpoint);
        let store = builder
            .with_access_key_id(CREDENTIALS[0].1)
            .with_secret_access_key(CREDENTIALS[1].1)
            .build()
            .unwrap();
        self.server =
            Some((command.spawn().unwrap(), Box::new(PrefixStore::new(store.clone(), "prod"))));
        until("the S3 server", async || store.put(&"production".into(), "other".into()).await.ok())
            .await;
        self.url = format!("s3://bucket/prod?endpoint={endpoint}");
        self
    }

    pub fn set_reachable(&self, is_reachable: bool) {
        let away = self.scratch.path("away");
        match (&self.server, is_reachable) {
            (Some((server, _)), true) => {
                kill_process(Pid::from_child(server), Signal::CONT).unwrap()
            }
            (Some((server, _)), false) => {
                kill_process(Pid::from_child(server), Signal::STOP).unwrap()
            }
            (None, true) => std::fs::rename(away, &self.url).unwrap(),
            (None, false) => std::fs::rename(&self.url, away).unwrap(),
        }
    }

    pub async fn objects(&self) -> BTreeMap<String, Vec<u8>> {
        let Some((_, store)) = &self.server else {
            let relative =
                |path: &Path| path.strip_prefix(&self.url).unwrap().display().to_string();
            return files_in(self.url.as_ref())
                .into_iter()
                .map(|(path, bytes)| (relative(&path), bytes))
                .collect();
        };
        let read = store.list(None).and_then(async |object| {
            Ok((
                object.location.to_string(),
                store.get(&object.location).await?.bytes().await?.to_vec(),
            ))
        });
        read.try_collect().await.unwrap()
    }

    pub async fn replace(&self, name: &str, bytes: Option<Vec<u8>>) {
        match (&self.server, bytes) {
            (Some((_, store)), Some(bytes)) => {
                drop(store.put(&name.into(), bytes.into()).await.unwrap())
            }
            (Some((_, store)), None) => store.delete(&name.into()).await.unwrap(),
            (None, Some(bytes)) => std::fs::write(Path::new(&self.url).join(name), bytes).unwrap(),
            (None, None) => std::fs::remove_file(Path::new(&self.url).join(name)).unwrap(),
        }
    }

    /// Starts a node that backs up to this location.
    pub async fn node(&self, name: &str, flags: &[&str]) -> Node {
        let mut process = new_process(name, flags);
        let settings = [("CONURE_BACKUP_TO", &*self.url), ("CONURE_BACKUP__INTERVAL", "50ms")];
        CREDENTIALS
            .into_iter()
            .chain(settings)
            .for_each(|(name, value)| process.set_environment(name, value));
        Node::start_process(process).await
    }

    /// Runs an offline tool with the location as its last argument.
    pub async fn tool(&self, arguments: &[&str]) -> (Option<i32>, String) {
        let mut command = conure_db();
        command.args(arguments).arg(&self.url).envs(CREDENTIALS);
        outcome(command).await
    }

    /// Restores into the directory `restored` of the scratch space, replacing an earlier result.
    pub async fn restore(&self, flags: &[&str]) -> (Option<i32>, String) {
        let directory = self.scratch.path("restored");
        let _ = std::fs::remove_dir_all(&directory);
        self.tool(&[&["restore", "--data-dir", &directory], flags, &["--from"]].concat()).await
    }

    pub async fn start_restored(&self, flags: &[&str]) -> Node {
        let node = Node::start_at("node1", flags, self.scratch.path("restored").as_ref()).await;
        node.wait_until_ready().await;
        node
    }
}

impl Drop for Bucket {
    fn drop(&mut self) {
        if let Some((server, _)) = &mut self.server {
            let _ = server.kill().and_then(|()| server.wait());
        }
    }
}
