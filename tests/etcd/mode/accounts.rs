//! The root password, the names of users, and sliding tokens in etcd mode.

use std::fs;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use conure_harness::node::clean_command;
use conure_harness::{DEFAULT_TIMEOUT, too_slow_if, until, with_growing_timeout};
use serde_json::{Value, json};
use tokio::process::Command;
use tokio::time::sleep;

use super::{Process, free_address, initial_cluster, wait_for_voters};
use crate::etcd::etcdctl::{Etcdctl, text};

const PASSWORD: &str = "first: pass word";

impl Process {
    fn with_root_password(name: &'static str) -> Process {
        Process { variables: vec![("ETCD_ROOT_PASSWORD", PASSWORD.into())], ..Process::new(name) }
    }

    async fn post(&self, path: &str, token: &str, body: Value) -> (u16, Value) {
        let request = conure_harness::http()
            .build()
            .unwrap()
            .post(format!("http://{}/v3/{path}", self.client));
        let request =
            if token.is_empty() { request } else { request.header("authorization", token) };
        let response = request.body(body.to_string()).send().await.unwrap();
        (response.status().as_u16(), serde_json::from_str(&response.text().await.unwrap()).unwrap())
    }

    async fn log_in(&self, name: &str, password: &str) -> Option<String> {
        let attempt = async || {
            let (status, body) = self
                .post("auth/authenticate", "", json!({ "name": name, "password": password }))
                .await;
            (status != 503).then(|| body["token"].as_str().map(String::from))
        };
        until("a login", DEFAULT_TIMEOUT, attempt).await.unwrap()
    }

    async fn read_status(&self, token: &str) -> u16 {
        self.post("kv/range", token, json!({ "key": "YQ==", "serializable": true })).await.0
    }

    async fn restart(&mut self, flags: &str) {
        self.kill().await;
        self.spawn(flags);
        self.ready().await;
    }

    /// Runs `conuresh` as `user`, who has [`PASSWORD`], and returns all its output.
    async fn shell(&self, server: &str, user: &str, words: &[&str]) -> String {
        let mut command = Command::from(clean_command(env!("CARGO_BIN_EXE_conuresh").as_ref()));
        command.envs([
            ("CONURE_SERVER", server),
            ("CONURE_USER", user),
            ("CONURE_PASSWORD", PASSWORD),
        ]);
        let output = command.args(words).output().await.unwrap();
        text(&output.stdout) + &text(&output.stderr)
    }
}

#[tokio::test]
async fn open_metrics_name_users_only_to_a_monitor() {
    let (mut process, metrics) = (Process::with_root_password("a"), free_address());
    process.spawn(&format!("--listen-metrics-urls=http://{metrics}"));
    process.ready().await;
    let token = process.log_in("root", PASSWORD).await.unwrap();
    assert_eq!(process.read_status(&token).await, 200);
    for address in [&process.client, &metrics] {
        let scrape = async |token: Option<&str>| {
            let request =
                conure_harness::http().build().unwrap().get(format!("http://{address}/metrics"));
            let request =
                token.iter().fold(request, |it, token| it.header("authorization", *token));
            let text = request.send().await.unwrap().text().await.unwrap();
            assert!(text.contains("etcd_server_has_leader"), "{text}");
            text.contains(r#"conuredb_user_requests_total{user="root"}"#)
        };
        let is_named = async || scrape(Some(&token)).await.then_some(());
        until("the series of root", DEFAULT_TIMEOUT, is_named).await.unwrap();
        assert!(!scrape(None).await && !scrape(Some("wrong")).await);
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn cluster_with_a_root_password_never_serves_without_a_login() {
    let mut all = ["a", "b"].map(Process::with_root_password);
    let list = initial_cluster(&all);
    all[0].spawn(&list);
    all[0].wait_for_log("serves the etcd API").await;
    assert_eq!(all[0].post("maintenance/status", "", json!({})).await.0, 503);
    all[1].spawn(&list);
    all[1].wait_for_log("serves the etcd API").await;
    for process in &all {
        let settled = async || Some(process.read_status("").await).filter(|status| *status != 503);
        assert_eq!(until("the rules", DEFAULT_TIMEOUT, settled).await.unwrap(), 400);
        assert_eq!(
            process.read_status(&process.log_in("root", PASSWORD).await.unwrap()).await,
            200
        );
        assert!(!process.log().contains(PASSWORD));
    }
}

#[tokio::test]
async fn password_file_applies_once_and_an_empty_one_stops_the_node() {
    let mut process = Process::new("a");
    process.variables = vec![("ETCD_ROOT_PASSWORD", String::new())];
    process.spawn("");
    assert_eq!(process.exit_code().await, Some(2));
    let file = process.home.path().join("password");
    process.variables = vec![("ETCD_ROOT_PASSWORD_FILE", "password".into())];
    fs::write(&file, "\n").unwrap();
    process.spawn("");
    assert_eq!(process.exit_code().await, Some(2));
    assert!(process.log().contains("ETCD_ROOT_PASSWORD_FILE"), "{}", process.log());

    fs::write(&file, format!("\u{feff}{PASSWORD}\r\n")).unwrap();
    process.spawn("");
    process.ready().await;
    let token = process.log_in("root", PASSWORD).await.unwrap();
    assert_eq!(
        process
            .post("auth/user/changepw", &token, json!({ "name": "root", "password": "second" }))
            .await
            .0,
        200
    );
    process.restart("").await;
    assert!(process.log_in("root", "second").await.is_some());
    assert_eq!(process.log_in("root", PASSWORD).await, None);
}

#[tokio::test]
async fn existing_store_without_users_gets_root_but_a_disabled_one_stays_so() {
    let mut process = Process::new("a");
    process.variables =
        vec![("ETCD_ROOT_PASSWORD", String::new()), ("ALLOW_NONE_AUTHENTICATION", "yes".into())];
    process.spawn("");
    process.ready().await;
    process.variables = vec![("ETCD_ROOT_PASSWORD", PASSWORD.into())];
    process.restart("").await;
    assert_ne!(process.read_status("").await, 200);
    let token = process.log_in("root", PASSWORD).await.unwrap();
    assert_eq!(process.post("auth/disable", &token, json!({})).await.0, 200);
    process.restart("").await;
    process.wait_for_log("Authentication is off, although a is given a root password").await;
    assert_eq!(process.read_status("").await, 200);
    let report = process.shell(&process.client, "root", &["doctor"]).await;
    assert!(report.contains("warning [root_password_unused]"), "{report}");
}

#[tokio::test]
async fn names_of_certificates_work_in_both_apis_and_stay_text() {
    let (mut process, http) = (Process::with_root_password("a"), free_address());
    process.spawn(&format!("--http-addr {http}"));
    process.ready().await;
    let root = process.log_in("root", PASSWORD).await.unwrap();
    let add = async |name: &str| {
        process.post("auth/user/add", &root, json!({ "name": name, "password": PASSWORD })).await.0
    };
    // `system:first` is also the start of `system` followed by its password.
    for name in ["system", "system:first", "Zoë, user=root", r"CORP\deploy@example.com"] {
        assert_eq!(add(name).await, 200);
        assert!(process.log_in(name, PASSWORD).await.is_some());
        assert_eq!(process.shell(&http, "root", &["role", "set", name, "--monitor"]).await, "OK\n");
        let grant = ["user", "roles", name, "--role", &name.replace(',', r"\,")];
        assert_eq!(process.shell(&http, "root", &grant).await, "OK\n");
    }
    for name in ["system", "system:first", "Zoë, user=root", r"CORP\deploy@example.com"] {
        assert_eq!(process.shell(&http, name, &["whoami"]).await, format!("{name}: {name}\n"));
    }
    assert!(
        process.log().contains("Zoë,\\") && !process.log().contains(", user=root"),
        "{}",
        process.log()
    );
    for name in ["@node", "root ", "two\nlines", "\u{202e}toor", &"n".repeat(257)] {
        assert_eq!(add(name).await, 400, "{name:?}");
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn token_in_use_stays_valid_at_every_member_until_it_is_revoked() {
    with_growing_timeout(Duration::from_secs(4), async |idle_time| {
        let (mut all, http) = (["a", "b"].map(Process::with_root_password), free_address());
        let flags = format!("{} --auth-token-ttl={}", initial_cluster(&all), idle_time.as_secs());
        all[0].spawn(&format!("{flags} --http-addr {http}"));
        all[1].spawn(&flags);
        tokio::join!(all[0].ready(), all[1].ready());
        let [a, b] = &all;
        let (idle, busy) =
            (b.log_in("root", PASSWORD).await.unwrap(), a.log_in("root", PASSWORD).await.unwrap());
        let (started, mut indexes) = (Instant::now(), Vec::new());
        while started.elapsed() < 2 * idle_time {
            let (status, body) = a.post("maintenance/status", &busy, json!({})).await;
            too_slow_if(status != 200, "the token expired")?;
            indexes.push(body["raftIndex"].as_str().unwrap().parse::<u64>().unwrap());
            sleep(Duration::from_millis(20)).await;
        }
        too_slow_if(b.read_status(&busy).await != 200, "the token expired")?;
        assert!(indexes[indexes.len() - 1] - indexes[0] < 40, "{indexes:?}");
        assert_eq!(a.read_status(&idle).await, 401);

        let listed = a.shell(&http, "root", &["-o", "json", "token", "list"]).await;
        let listed: Vec<Value> = serde_json::from_str(&listed).unwrap();
        let extended = listed.iter().min_by_key(|token| token["expires_at_ms"].as_u64()).unwrap();
        assert_eq!(
            a.shell(&http, "root", &["token", "remove", extended["id"].as_str().unwrap()]).await,
            "OK\n"
        );
        assert_eq!(a.read_status(&busy).await, 401);
        Ok(())
    })
    .await;
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn token_in_use_survives_the_loss_of_the_quorum_and_a_restart() {
    with_growing_timeout(Duration::from_secs(4), async |idle_time| {
        let mut all = ["a", "b"].map(Process::with_root_password);
        let flags = format!("{} --auth-token-ttl={}", initial_cluster(&all), idle_time.as_secs());
        all.iter_mut().for_each(|process| process.spawn(&flags));
        let [a, b] = &mut all;
        let mut client = a.ready().await;
        client.metadata = vec![(
            "authorization",
            format!("Basic {}", STANDARD.encode(format!("root:{PASSWORD}"))),
        )];
        wait_for_voters(&mut client, 2).await;
        let token = a.log_in("root", PASSWORD).await.unwrap();
        too_slow_if(a.read_status(&token).await != 200, "the first use")?;
        let keep_using = async {
            while a.read_status(&token).await == 200 {
                sleep(Duration::from_millis(50)).await;
            }
        };
        let outage = async {
            b.kill().await;
            sleep(idle_time * 3 / 2).await;
            b.spawn(&flags);
            b.ready().await;
            let is_accepted = async || (b.read_status(&token).await == 200).then_some(());
            until("the extension", DEFAULT_TIMEOUT, is_accepted).await.unwrap();
        };
        tokio::select! {
            () = keep_using => too_slow_if(true, "the token expired"),
            () = outage => Ok(()),
        }
    })
    .await;
}

#[tokio::test]
#[ignore = "needs etcdctl"]
async fn member_add_leaves_a_cluster_with_users_or_leases_alone() {
    let mut inviter = Process::new("a");
    inviter.spawn("");
    inviter.ready().await;
    for (flags, command) in [
        ("", "user add app:secret"),
        ("", "lease grant 600"),
        ("--root-password-file password", ""),
    ] {
        let mut other = Process::new("b");
        fs::write(other.home.path().join("password"), "long enough").unwrap();
        other.spawn(flags);
        other.wait_for_log("ready to serve client requests").await;
        if !command.is_empty() {
            other.ctl(command).await;
        }
        let line = format!("member add b --learner --peer-urls {}", other.peer);
        let output = Etcdctl { endpoint: inviter.client.clone() }.run(&line).await;
        assert!(
            text(&output.stderr).contains("already belongs to cluster"),
            "{command}: {output:?}"
        );
    }
}

#[tokio::test]
async fn prepared_log_folder_is_not_taken_for_data_of_etcd() {
    let mut process = Process::new("a");
    fs::create_dir_all(process.home.path().join("data/member/wal")).unwrap();
    process.spawn("--data-dir data --wal-dir data/member/wal");
    process.ready().await;
}
