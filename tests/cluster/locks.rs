//! Locks and elections in real processes: mutual exclusion and increasing fencing tokens, whichever process is killed.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::process::{Child, ExitStatus, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use conuredb::client::{Client, Lock, ReadOptions, RecipeError, Scan};
use conuredb::types::{Condition, Key, LeaseId, Lifetime, Revision, Txn, TxnOp};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::harness::cluster::{Cluster, RELAXED_TIMEOUTS};
use crate::harness::process::{Node, conuresh, run, until};

/// A TTL longer than any stall of a busy machine, so that no holder loses its lock by accident.
const LONG_TTL: Duration = Duration::from_mins(5);

/// A running `conuresh` process. Its standard input stays open until this value is dropped.
struct Shell {
    process: Child,
    output_dir: TempDir,
}

impl Shell {
    fn start(node: &Node, arguments: &[&str]) -> Shell {
        let output_dir = tempfile::tempdir().unwrap();
        let file = |name| File::create(output_dir.path().join(name)).unwrap();
        let mut command = conuresh(node, arguments);
        command.stdin(Stdio::piped()).stdout(file("out")).stderr(file("err"));
        // As an interactive shell does. Otherwise results on macOS would depend on whether the tests have a terminal.
        command.process_group(0);
        // `conuresh` needs `PATH` to find the program that it runs under the lock.
        command.env("PATH", std::env::var_os("PATH").unwrap_or_default());
        Shell { process: command.spawn().unwrap(), output_dir }
    }

    /// Runs `script` under the lock `job`, and returns the lock's key and fencing token, which the script must print on
    /// its first line. The script is started again if a stall lets a short lease expire before then.
    async fn start_under_lock(node: &Node, ttl: &str, script: &str) -> (Shell, String, Revision) {
        let start = || Shell::start(node, &["lock", "--ttl", ttl, "job", "sh", "-c", script]);
        let mut shell = start();
        let (key, token) = until("the script to start", async || {
            if shell.process.try_wait().unwrap().is_some() {
                shell = start();
            }
            let output = shell.read_output("out");
            let (key, token) = output.split_once('\n')?.0.split_once(' ')?;
            Some((key.to_owned(), token.parse().unwrap()))
        })
        .await;
        (shell, key, token)
    }

    fn read_output(&self, name: &str) -> String {
        fs::read_to_string(self.output_dir.path().join(name)).unwrap()
    }

    async fn wait_for_output(&self, expected: &str) -> String {
        until(&format!("the shell to print {expected:?}"), async || {
            let output = self.read_output("out");
            output.contains(expected).then_some(output)
        })
        .await
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.process), signal).expect("the signal is sent");
    }

    async fn wait_for_exit(&mut self) -> ExitStatus {
        let process = &mut self.process;
        until("the shell to exit", async || process.try_wait().unwrap()).await
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Waits until the queue of a lock or an election has `count` entries, and returns their keys in queue order.
async fn wait_for_queue(client: &Client, prefix: &str, count: usize) -> Vec<String> {
    until(&format!("{count} entries in {prefix}"), async || {
        let scan = Scan { prefix: prefix.to_owned().into(), ..Scan::default() };
        let mut items = client.scan(&scan).await.ok()?.items;
        items.sort_by_key(|item| item.create_revision);
        let keys = items.iter().map(|item| String::from_utf8_lossy(&item.key).into_owned());
        (items.len() == count).then(|| keys.collect())
    })
    .await
}

fn lease_of(key: &str) -> LeaseId {
    key.rsplit('/').next().unwrap().parse().unwrap()
}

/// Acquires the lock and increments a counter with a read and a write, which would lose updates without mutual
/// exclusion. Returns whether the write was applied.
async fn increment(client: &Client, tokens: &Mutex<Vec<Revision>>) -> Result<bool, RecipeError> {
    let lock: Lock = client.lock(b"counter", LONG_TTL).await?;
    tokens.lock().expect("the mutex is not poisoned").push(lock.fencing_token());
    let value = client.get(b"count", ReadOptions::default()).await?.expect("the key exists").bytes;
    let count: u64 = String::from_utf8_lossy(&value).parse().unwrap();
    let (key, value) = (Key::new("count")?, (count + 1).to_string().into());
    let put = TxnOp::Put { key, value, lifetime: Lifetime::Unbounded };
    let txn = Txn::new(vec![lock.guard()], vec![put], vec![]).unwrap();
    let result = client.txn(&txn).await?;
    lock.release().await?;
    Ok(result.succeeded)
}

#[tokio::test]
async fn lock_is_exclusive_and_tokens_increase_across_leader_kills() {
    const HOLDERS: usize = 5;
    const ROUNDS: usize = 6;
    let mut cluster = Cluster::start(3, RELAXED_TIMEOUTS).await;
    let client = cluster.client(0);
    client.put(b"count", "0", Condition::None).await.unwrap();
    let tokens = Arc::new(Mutex::new(Vec::new()));
    let mut holders = tokio::task::JoinSet::new();
    for holder in 0..HOLDERS {
        let (client, tokens) = (cluster.client(holder % 3), tokens.clone());
        holders.spawn(async move {
            let mut written = 0;
            for _ in 0..ROUNDS {
                match increment(&client, &tokens).await {
                    Ok(succeeded) => written += u64::from(succeeded),
                    // A holder that stalled for the whole TTL has lost the lock, and detects that.
                    Err(RecipeError::Lost(reason)) => eprintln!("holder {holder}: {reason}"),
                    Err(error) => panic!("holder {holder}: {error}"),
                }
            }
            written
        });
    }
    for acquisitions in [HOLDERS, 3 * HOLDERS] {
        until("more lock acquisitions", async || {
            let count = tokens.lock().expect("the mutex is not poisoned").len();
            (count >= acquisitions || count == HOLDERS * ROUNDS).then_some(())
        })
        .await;
        let leader = cluster.leader().await;
        cluster.nodes[leader].kill();
        cluster.nodes[leader].restart().await;
        cluster.nodes[leader].wait_until_ready().await;
    }
    let mut written = 0;
    while let Some(holder) = holders.join_next().await {
        written += holder.unwrap();
    }
    let value = client.get(b"count", ReadOptions::default()).await.unwrap();
    let value = value.expect("the key exists").bytes;
    assert_eq!(String::from_utf8_lossy(&value), written.to_string(), "an increment was lost");
    let tokens = tokens.lock().expect("the mutex is not poisoned").clone();
    assert!(tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
    assert!(written > 0 && tokens.len() >= written as usize);
}

#[tokio::test]
async fn killed_holder_loses_lock_when_lease_expires() {
    let cluster = Cluster::start(1, &[]).await;
    let (node, client) = (&cluster.nodes[0], cluster.client(0));
    let (holder, lock_key, token) = Shell::start_under_lock(node, "2s", WORKER_SCRIPT).await;
    holder.signal(Signal::KILL);

    let next = client.lock(b"job", LONG_TTL).await.expect("the lock is acquired");

    assert!(next.fencing_token() > token);
    assert_eq!(client.lease(lease_of(&lock_key), None).await.unwrap(), None);
}

/// Clients of etcd's API format lease ids as Go does: without leading zeros, and with a sign.
#[tokio::test]
async fn queue_includes_keys_of_etcd_clients_but_not_of_nested_queues() {
    let cluster = Cluster::start(1, &[]).await;
    let client = cluster.client(0);
    for (suffix, is_waiter) in
        [("7b", true), ("-694d7a3b2c1e0f55", true), ("a/694d7a3b2c1e0f", false), ("notes", false)]
    {
        let key = format!("election/job/{suffix}");
        client.put(key.as_bytes(), "candidate", Condition::None).await.unwrap();
        assert_eq!(client.leader(b"job").await.unwrap().is_some(), is_waiter, "{key}");
        assert_eq!(cluster.nodes[0].delete(&format!("/kv/{key}")).await.status, 200);
    }
}

#[tokio::test]
async fn shell_runs_program_under_lock_and_returns_its_exit_code() {
    let cluster = Cluster::start(1, &[]).await;
    let (node, client) = (&cluster.nodes[0], cluster.client(0));
    let script = "echo $CONURE_LOCK_KEY $CONURE_FENCING_TOKEN; exit 3";
    let mut command = conuresh(node, &["lock", "--ttl", "5m", "job", "/bin/sh", "-c", script]);
    command.env("PATH", "/bin:/usr/bin");
    let output = run(command).await;
    assert_eq!(output.status.code(), Some(3), "{output:?}");
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    let (key, token) = stdout.trim_end().split_once(' ').expect("a key and a token");
    assert!(key.starts_with("lock/job/"), "{stdout}");
    assert!(output.stderr.is_empty(), "{output:?}");
    // The lock was released explicitly, not left to expire with its lease.
    wait_for_queue(&client, "lock/job/", 0).await;
    let next = client.lock(b"job", LONG_TTL).await.expect("the lock is acquired");
    assert!(next.fencing_token() > token.parse().unwrap());

    // A waiter prints nothing, and leaves the queue when it is terminated.
    let mut waiter = Shell::start(node, &["lock", "--ttl", "5m", "job", "/bin/echo", "never"]);
    wait_for_queue(&client, "lock/job/", 2).await;
    waiter.signal(Signal::TERM);
    assert!(!waiter.wait_for_exit().await.success());
    wait_for_queue(&client, "lock/job/", 1).await;
    assert_eq!(waiter.read_output("out"), "");
    next.release().await.expect("the lock is released");

    let mut piped = Shell::start(node, &[]);
    let mut input = piped.process.stdin.take().unwrap();
    input.write_all(b"lock job /bin/echo never\n").expect("the shell reads its input");
    drop(input);
    assert_eq!(
        piped.wait_for_exit().await.code(),
        Some(2),
        "`lock` must be refused when commands come from a pipe"
    );

    let missing = run(conuresh(node, &["lock", "job", "/no/such/program"])).await;
    assert_eq!(missing.status.code(), Some(127), "{missing:?}");
    wait_for_queue(&client, "lock/job/", 0).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn signal_is_forwarded_and_lost_lock_stops_program() {
    let cluster = Cluster::start(1, &[]).await;
    let (node, client) = (&cluster.nodes[0], cluster.client(0));
    let mut signaled = Shell::start(node, &["lock", "--ttl", "5m", "job", "cat"]);
    let first = wait_for_queue(&client, "lock/job/", 1).await.remove(0);
    signaled.signal(Signal::TERM);
    // If the signal arrived before `cat` started, `conuresh` leaves the queue and exits with 1. Otherwise it forwards
    // the signal, and exits with 143 because SIGTERM killed `cat`.
    let code = signaled.wait_for_exit().await.code();
    assert!(matches!(code, Some(143 | 1)), "{code:?}: {}", signaled.read_output("err"));
    wait_for_queue(&client, "lock/job/", 0).await;

    let mut lost = Shell::start(node, &["lock", "--ttl", "15s", "job", "cat"]);
    let second = wait_for_queue(&client, "lock/job/", 1).await.remove(0);
    assert_ne!(first, second);
    client.lease_revoke(lease_of(&second)).await.expect("the lock is held");
    assert_eq!(lost.wait_for_exit().await.code(), Some(7), "{}", lost.read_output("err"));
    assert!(
        lost.read_output("err").contains("lease has expired or was revoked"),
        "{}",
        lost.read_output("err")
    );
}

/// Scripts that start a background process, which prints for as long as it is alive. The second script ignores
/// termination signals.
const WORKER_SCRIPT: &str =
    "(while :; do echo $CONURE_LOCK_KEY $CONURE_FENCING_TOKEN; sleep 0.02; done) & wait";
const SIGNAL_IGNORING_SCRIPT: &str = "trap '' TERM HUP INT QUIT; \
    (while :; do echo $CONURE_LOCK_KEY $CONURE_FENCING_TOKEN; sleep 0.02; done) & wait";

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn no_child_process_outlives_the_lock() {
    let cluster = Cluster::start(1, &[]).await;
    let (node, client) = (&cluster.nodes[0], cluster.client(0));
    for (script, signal) in [
        (WORKER_SCRIPT, Some(Signal::TERM)),
        (WORKER_SCRIPT, Some(Signal::QUIT)),
        (WORKER_SCRIPT, Some(Signal::KILL)),
        (SIGNAL_IGNORING_SCRIPT, Some(Signal::KILL)),
        (WORKER_SCRIPT, None),
        (SIGNAL_IGNORING_SCRIPT, None),
    ] {
        // Only the cases that wait for a keep-alive or for the expiry need a short TTL.
        let ttl = if matches!(signal, None | Some(Signal::KILL)) { "2s" } else { "5m" };
        let (mut shell, lock_key, _) = Shell::start_under_lock(node, ttl, script).await;
        match signal {
            Some(signal) => shell.signal(signal),
            // After a stall, the lease may have expired already.
            None => {
                if let Err(error) = client.lease_revoke(lease_of(&lock_key)).await {
                    assert!(error.is_code("lease_not_found"), "{error}");
                }
            }
        }
        shell.wait_for_exit().await;
        // If `conuresh` was killed, the lock is freed when its lease expires.
        wait_for_queue(&client, "lock/job/", 0).await;
        let output_len = shell.read_output("out").len();
        tokio::time::sleep(Duration::from_millis(200)).await;
        assert_eq!(
            shell.read_output("out").len(),
            output_len,
            "{script:?} is still running after {signal:?}"
        );
    }
}

#[tokio::test]
async fn canceled_waiter_leaves_no_queue_entry() {
    let cluster = Cluster::start(1, &[]).await;
    let (client, other) = (cluster.client(0), cluster.client(0));
    for _ in 0..10 {
        // Cancel as soon as the queue entry exists in the store, possibly before `client` has learned that it was
        // created.
        let cancel = async { drop(wait_for_queue(&other, "lock/job/", 1).await) };
        let acquired = client.lock_with_cancel(b"job", LONG_TTL, cancel).await.unwrap();
        if let Some(lock) = acquired {
            lock.release().await.expect("the lock is released");
        }
        let leases = client.leases(None).await.unwrap().items;
        assert!(leases.is_empty(), "{leases:?}");
    }
}

#[tokio::test]
async fn lock_is_held_until_background_children_exit() {
    let cluster = Cluster::start(1, &[]).await;
    let (node, client) = (&cluster.nodes[0], cluster.client(0));
    let pipe = tempfile::tempdir().unwrap();
    let pipe = pipe.path().join("pipe");
    let mkfifo_status =
        std::process::Command::new("mkfifo").arg(&pipe).status().expect("mkfifo runs");
    assert!(mkfifo_status.success());
    let script = format!("cat '{}' & echo left", pipe.display());
    let mut shell = Shell::start(node, &["lock", "--ttl", "5m", "job", "sh", "-c", &script]);
    shell.wait_for_output("left").await;
    until("the shell to report that it is waiting", async || {
        shell.read_output("err").contains("the program has exited; holding the lock").then_some(())
    })
    .await;
    wait_for_queue(&client, "lock/job/", 1).await;
    fs::write(&pipe, "done\n").expect("the pipe has a reader");
    assert!(shell.wait_for_exit().await.success(), "{}", shell.read_output("err"));
    assert_eq!(shell.read_output("out"), "left\ndone\n");
    wait_for_queue(&client, "lock/job/", 0).await;
}

#[tokio::test]
async fn election_hands_over_and_notifies_observers() {
    let mut cluster = Cluster::start(3, RELAXED_TIMEOUTS).await;
    let client = cluster.client(0);
    let mut observer = client.observe(b"boss");
    assert_eq!(observer.next().await.unwrap(), None);
    let first =
        client.campaign(b"boss", "first", LONG_TTL).await.expect("the only candidate is elected");
    let observed = observer.next().await.unwrap().unwrap();
    assert_eq!(
        (&observed.value[..], observed.fencing_token),
        (&b"first"[..], first.fencing_token())
    );
    assert_eq!(&observed.key[..], first.key().as_bytes());
    // A separate election whose name has the same prefix.
    let other = client.campaign(b"boss/of", "other", LONG_TTL).await.unwrap();

    let node = &cluster.nodes[0];
    let mut second = Shell::start(node, &["elect", "boss", "second", "--ttl", "5m"]);
    wait_for_queue(&client, "election/boss/", 3).await;
    let rival = cluster.client(1);
    let third = tokio::spawn(async move { rival.campaign(b"boss", "third", LONG_TTL).await });
    wait_for_queue(&client, "election/boss/", 4).await;
    first.proclaim("first, still").await.expect("the caller is the leader");
    let observed = observer.next().await.unwrap().unwrap();
    assert_eq!(&observed.value[..], b"first, still");
    assert_eq!(second.read_output("out"), "", "the second candidate must not be elected yet");

    first.resign().await.unwrap();
    let output = second.wait_for_output("\n").await;
    let observed = observer.next().await.unwrap().unwrap();
    assert_eq!(&observed.value[..], b"second");
    let expected = format!(
        "elected\t{}\t{}\n",
        observed.fencing_token,
        String::from_utf8_lossy(&observed.key)
    );
    assert_eq!(output, expected);

    // The death of the Raft leader does not affect the leader of this election.
    let leader = cluster.leader().await;
    if leader != 0 {
        cluster.nodes[leader].kill();
    }
    let mut shell_observer = Shell::start(&cluster.nodes[0], &["elect", "--observe", "boss"]);
    shell_observer.wait_for_output("second\n").await;
    second.signal(Signal::INT);
    assert!(second.wait_for_exit().await.success(), "{}", second.read_output("err"));
    let third = third.await.unwrap().expect("the third candidate is elected");
    assert!(third.fencing_token() > observed.fencing_token);
    shell_observer.wait_for_output("third\n").await;
    assert_eq!(client.leader(b"boss").await.unwrap().unwrap().value, "third");
    drop(third);
    shell_observer.wait_for_output("nobody\n").await;
    shell_observer.signal(Signal::TERM);
    shell_observer.wait_for_exit().await;
    other.resign().await.unwrap();
}
