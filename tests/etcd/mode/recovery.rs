//! etcd's runbooks for disaster recovery.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use tokio::process::Command;

use super::{Process, initial_cluster, start_cluster, status_of, wait_for_voters};
use crate::etcd::client::{code_and_message, get, put};

const ROOT: &str = "--user=root:secret";

impl Process {
    fn data(&self) -> PathBuf {
        self.home.path().join(format!("{}.etcd", self.name))
    }

    async fn save(&self, name: &str, flags: &str) -> String {
        let file = self.home.path().join(name).display().to_string();
        self.ctl(format!("snapshot save {file} {flags}").trim()).await;
        file
    }

    /// Runs `etcdutl snapshot restore`, or that of an `etcdctl` from before 3.6.
    async fn run_restore(&self, arguments: &str) {
        let run = |program| {
            Command::new(program)
                .args(["snapshot", "restore"])
                .args(arguments.split(' '))
                .current_dir(&self.home)
                .output()
        };
        let output = match run("etcdutl").await {
            Ok(output) => output,
            Err(_) => run("etcdctl").await.unwrap(),
        };
        assert!(output.status.success(), "{output:?}");
    }

    async fn restore(&mut self, file: &str, list: &str) {
        let _ = fs::remove_dir_all(self.data());
        self.run_restore(&format!(
            "{file} {list} --name={} --initial-advertise-peer-urls={}",
            self.name, self.peer
        ))
        .await;
    }

    async fn assert_refuses(&mut self, expected: &str) {
        self.spawn("");
        std::assert_matches!(self.exit_code().await, Some(1 | 2));
        assert!(self.log().contains(expected), "{}", self.log());
    }
}

/// Returns a stopped member, and snapshots in which `k` is `1` and `2`.
async fn two_snapshots() -> (Process, Vec<String>) {
    let (mut process, mut files) = (Process::new("a"), Vec::new());
    process.spawn("");
    for value in ["1", "2"] {
        process.ready().await.put(put("k", value)).await;
        files.push(process.save(value, "").await);
    }
    process.kill().await;
    (process, files)
}

#[tokio::test]
#[ignore = "needs etcdctl"]
async fn runbook_restores_three_members_with_users() {
    let mut all = ["a", "b", "c"].map(Process::new);
    let list = initial_cluster(&all);
    start_cluster(&mut all, "").await;
    for line in [
        "put k good",
        "role add r",
        "role grant-permission r read k",
        "user add app:secret",
        "user grant-role app r",
        "user add root:secret",
        "auth enable",
    ] {
        all[0].ctl(line).await;
    }
    let file = all[1].save("saved.db", ROOT).await;
    all[0].ctl(&format!("{ROOT} put k damaged")).await;
    for process in &mut all {
        process.kill().await;
        process.restore(&file, &list).await;
    }
    let database = all[0].data().join("member/snap/db");
    let before = fs::read(&database).unwrap();

    all[2].spawn(&format!("{list} --initial-cluster-state=existing"));
    all[2].wait_for_log("waiting for the restored members").await;
    for (probe, status) in [("livez", 200), ("health", 503)] {
        assert_eq!(status_of(format!("http://{}/{probe}", all[2].client)).await, status);
    }
    all[1].spawn(&list);
    all[0].spawn("");
    for process in &all {
        let mut client = process.ready().await;
        assert_eq!(process.ctl("--user=app:secret get k").await, "k\ngood\n");
        assert_eq!(
            code_and_message(client.try_range(get("k")).await).1,
            "etcdserver: user name is empty"
        );
    }

    all[2].ctl(&format!("{ROOT} put k new")).await;
    all[0].kill().await;
    all[0].spawn(&list);
    all[0].ready().await;
    assert_eq!(all[0].ctl(&format!("{ROOT} get k")).await, "k\nnew\n");
    assert!(fs::read(database).unwrap() == before);
}

#[tokio::test]
#[ignore = "needs etcdctl"]
async fn member_with_another_snapshot_is_refused() {
    let (_source, files) = two_snapshots().await;
    let mut all = ["a", "b", "c"].map(Process::new);
    let list = initial_cluster(&all);
    for process in &mut all[1..] {
        process.restore(&files[0], &list).await;
        process.spawn("");
    }
    all[0].restore(&files[1], &list).await;
    all[0].assert_refuses("restored from a different snapshot").await;
    all[1].ready().await;
    all[0].restore(&files[0], &format!("{list} --initial-cluster-token=second")).await;
    all[0].assert_refuses("--initial-cluster-token").await;
    all[0].restore(&files[0], &list).await;
    all[0].spawn("");
    let mut client = all[0].ready().await;
    wait_for_voters(&mut client, 3).await;
    assert_eq!(client.get("k").await.unwrap().value, "1");
}

#[tokio::test]
#[ignore = "needs etcdctl"]
async fn new_member_folder_is_never_ignored() {
    let (mut process, files) = two_snapshots().await;
    let member = process.data().join("member");
    // The second round restores the very file that the member began with.
    for _ in 0..2 {
        process.run_restore(&format!("{} --data-dir=new", files[0])).await;
        let (new, old) = (process.home.path().join("new"), tempfile::tempdir().unwrap());
        let _ = fs::remove_dir_all(&member);
        fs::rename(new.join("member"), &member).unwrap();
        fs::remove_dir(new).unwrap();
        process.assert_refuses("To serve the snapshot instead").await;
        let remedy = process
            .log()
            .split('`')
            .nth(3)
            .unwrap()
            .replace("OLD_DIR", old.path().to_str().unwrap());
        assert!(
            Command::new("sh")
                .args(["-c", &remedy])
                .current_dir(&process.home)
                .status()
                .await
                .unwrap()
                .success()
        );
        process.spawn("");
        let mut client = process.ready().await;
        assert_eq!(client.get("k").await.unwrap().value, "1");
        client.put(put("k", "later")).await;
        process.kill().await;
    }

    let home = process.home.path().to_owned();
    let shell = async |line| {
        assert!(
            Command::new("sh")
                .args(["-ec", line])
                .current_dir(&home)
                .status()
                .await
                .unwrap()
                .success()
        )
    };
    for line in ["mv a.etcd moved; cp -a moved a.etcd", "rm -r a.etcd/member"] {
        shell(line).await;
        process.spawn("");
        assert_eq!(process.ready().await.get("k").await.unwrap().value, "later");
        process.kill().await;
    }
    shell("cp -a moved/member a.etcd").await;
    process.assert_refuses("To serve the snapshot instead").await;
}

#[tokio::test]
#[ignore = "needs etcdctl"]
async fn restored_directory_is_refused_once_etcd_has_written_to_its_log() {
    let (mut process, files) = two_snapshots().await;
    process.restore(&files[0], &initial_cluster([&process])).await;
    let log = process.data().join("member/wal/0000000000000000-0000000000000000.wal");
    let end =
        fs::read(&log).unwrap()[..4_096].iter().rposition(|byte| *byte != 0).unwrap() / 8 * 8 + 8;
    let empty_entry = [2, 0, 0, 0, 0, 0, 0, 0x86, 8, 2];
    fs::File::options()
        .write(true)
        .open(log)
        .unwrap()
        .write_all_at(&empty_entry, end as u64)
        .unwrap();
    process.assert_refuses("restore --from-etcd").await;
    assert_eq!(fs::read_dir(process.data()).unwrap().count(), 1);
}

#[tokio::test]
async fn forced_cluster_keeps_the_data_and_is_formed_once() {
    let mut all = ["a", "b"].map(Process::new);
    start_cluster(&mut all, "--wal-dir=wal").await;
    let mut headers = vec![all[0].ready().await.put(put("k", "v")).await.header.unwrap()];
    all[0].kill().await;
    for _ in 0..2 {
        all[1].kill().await;
        let flags = format!("{} --wal-dir=wal --force-new-cluster", initial_cluster(&all));
        all[1].spawn(&flags);
        let mut client = all[1].ready().await;
        assert_eq!(wait_for_voters(&mut client, 1).await[0].peer_urls, [&*all[1].peer]);
        assert_eq!(client.get("k").await.unwrap().value, "v");
        headers.extend(client.put(put("other", "v")).await.header);
    }
    assert_ne!(headers[0].cluster_id, headers[1].cluster_id);
    assert_eq!(headers[2].revision, headers[1].revision + 1);
    assert!(
        all[1].data().join(format!("replaced-{:016x}/conure.db", headers[1].member_id)).exists()
    );
    // The other member stops, and then refuses to start even without the evidence.
    for is_successor_running in [true, false] {
        if !is_successor_running {
            all[1].kill().await;
        }
        let flags = format!("{} --wal-dir=wal", initial_cluster(&all));
        all[0].spawn(&flags);
        assert_eq!(all[0].exit_code().await, Some(1));
        all[0].wait_for_log("was superseded").await;
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn leftover_flag_forces_no_cluster_until_a_start_was_without_it() {
    const FLAG: &str = "--force-new-cluster";
    let mut all = ["a", "b"].map(Process::new);
    start_cluster(&mut all, FLAG).await;
    wait_for_voters(&mut all[0].ready().await, 2).await;
    let list = initial_cluster(&all);
    all[1].kill().await;
    all[0].kill().await;
    all[0].spawn(&format!("{list} {FLAG}"));
    all[0].wait_for_log("ignoring --force-new-cluster").await;
    all[1].spawn(&list);
    wait_for_voters(&mut all[1].ready().await, 2).await;
    all[0].kill().await;
    all[1].kill().await;
    all[1].spawn(&format!("{list} {FLAG}"));
    wait_for_voters(&mut all[1].ready().await, 1).await;
}
