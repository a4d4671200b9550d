//! Round trips of real data: the words of a large text, the text itself and the files of this repository. They must
//! come back byte for byte through REST, through the shell, after a restart, and from a node that joined by snapshot.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::fs;
use std::path::Path;
use std::sync::Arc;

use conuredb::types::Condition;
use tokio::task::JoinSet;

use crate::harness::cluster::{Cluster, RELAXED_TIMEOUTS, StoredRecord, client};
use crate::harness::process::{Node, conuresh, run, until};

/// The word list that many systems provide.
const WORD_LIST: &str = "/usr/share/dict/words";

/// The number of lines to generate if the system has no word list.
const LINES: usize = 100_000;

/// The number of concurrent clients.
const LOADERS: usize = 64;

/// Flags that checkpoint and purge early, so that a new node needs a snapshot.
const EARLY_PURGE_FLAGS: &[&str] =
    &["--set=raft.checkpoint_log_bytes=1MiB", "--set=raft.keep_log_entries=0"];

/// Returns the system's word list, or generates one of similar size: numbers encoded as syllables, in shuffled order.
fn text() -> Vec<u8> {
    if let Ok(text) = fs::read(WORD_LIST)
        && text.len() < 8 * 1024 * 1024
    {
        return text;
    }
    const SYLLABLES: [&str; 16] = [
        "ka", "lo", "mi", "nu", "re", "sa", "to", "vi", "ze", "bra", "cho", "dry", "flé", "gnu",
        "ño", "s's",
    ];
    let mut text = String::new();
    for number in 0..LINES {
        // The factor is coprime to the number of lines, so each number occurs once.
        let mut rest = number * 7_919 % LINES + LINES;
        while rest > 0 {
            text += SYLLABLES[rest % SYLLABLES.len()];
            rest /= SYLLABLES.len();
        }
        writeln!(text).expect("writing to a String succeeds");
    }
    text.into_bytes()
}

/// Returns the contents of this repository's files, keyed by relative path.
fn repository() -> BTreeMap<Vec<u8>, Vec<u8>> {
    fn walk(directory: &Path, root: &Path, files: &mut BTreeMap<Vec<u8>, Vec<u8>>) {
        for entry in fs::read_dir(directory).unwrap() {
            let entry = entry.unwrap();
            let (path, kind) = (entry.path(), entry.file_type().unwrap());
            let is_generated =
                ["target", ".git", "node_modules"].iter().any(|name| entry.file_name() == *name);
            if kind.is_dir() && !is_generated {
                walk(&path, root, files);
            } else if kind.is_file() {
                let name = path.strip_prefix(root).expect("below the root");
                let key = [b"repo/", name.as_os_str().as_encoded_bytes()].concat();
                files.insert(key, fs::read(&path).unwrap());
            }
        }
    }
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut files = BTreeMap::new();
    walk(root, root, &mut files);
    assert!(files.len() > 100, "only {} files", files.len());
    files
}

/// Returns all keys and values to store.
fn input() -> BTreeMap<Vec<u8>, Vec<u8>> {
    let text = text();
    // Only the first lines become keys. The whole text is also stored as one value.
    let word_count = conure_harness::test_size(2_000, 20_000);
    let words: BTreeSet<&[u8]> = text
        .split(|&byte| byte == b'\n')
        .filter(|word| !word.is_empty())
        .take(word_count)
        .collect();
    assert!(words.len() > word_count / 2, "only {} words", words.len());
    let mut input: BTreeMap<Vec<u8>, Vec<u8>> =
        words.iter().map(|word| ([b"word/", *word].concat(), word.to_vec())).collect();
    input.extend(repository());
    input.insert(b"text".to_vec(), text);
    input
}

/// Stores the input through concurrent clients that start at different nodes.
async fn load(cluster: &Cluster, input: &Arc<BTreeMap<Vec<u8>, Vec<u8>>>) {
    let mut loaders = JoinSet::new();
    for number in 0..LOADERS {
        let (client, input) = (cluster.client(number), input.clone());
        loaders.spawn(async move {
            for (key, value) in input.iter().skip(number).step_by(LOADERS) {
                client.put(key, value.clone(), Condition::None).await.unwrap();
            }
        });
    }
    loaders.join_all().await;
}

/// Reads everything back from one node.
async fn assert_all_stored(node: &Node, input: &BTreeMap<Vec<u8>, Vec<u8>>) {
    let mut records = node.records("word%2F").await;
    records.extend(node.records("repo%2F").await);
    // The text is as large as all the rest, so fetch it as raw bytes instead of JSON.
    let text = node.get("/kv/text").await;
    assert_eq!(text.status, 200, "{}", text.text());
    records.insert(b"text".to_vec(), StoredRecord { value: text.body, version: 1 });
    assert_eq!(records.len(), input.len(), "{} has the wrong number of keys", node.name);
    for (key, value) in input {
        let key_text = String::from_utf8_lossy(key);
        assert!(records[key].value == *value, "{}: {key_text} has the wrong value", node.name);
        assert_eq!(records[key].version, 1, "{}: {key_text}", node.name);
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn text_and_repository_round_trip_byte_for_byte() {
    let input = Arc::new(input());
    let mut cluster = Cluster::start(3, &[RELAXED_TIMEOUTS, EARLY_PURGE_FLAGS].concat()).await;
    load(&cluster, &input).await;
    for node in &cluster.nodes {
        assert_all_stored(node, &input).await;
    }

    // Add a fourth node after the start of the log has been purged.
    let seeds = format!("--seeds={}", cluster.nodes[1].url());
    until("the leader to purge its log", async || {
        // The new node's log is empty, so any purge forces it to catch up by snapshot.
        (cluster.nodes[0].first_log_index().await > Some(0)).then_some(())
    })
    .await;
    let new_node =
        Node::start("node4", &[RELAXED_TIMEOUTS, EARLY_PURGE_FLAGS, &[&seeds[..]]].concat()).await;
    new_node.wait_for_voters(4).await;
    new_node.wait_until_ready().await;
    assert_all_stored(&new_node, &input).await;
    cluster.nodes.push(new_node);

    // Stop half of the nodes gracefully and kill the others.
    for (number, node) in cluster.nodes.iter_mut().enumerate() {
        match number % 2 {
            0 => assert_eq!(node.terminate().await.code(), Some(0)),
            _ => node.kill(),
        }
    }
    for node in &mut cluster.nodes {
        node.restart().await;
    }
    cluster.wait_until_ready().await;
    for node in &cluster.nodes {
        assert_all_stored(node, &input).await;
    }
}

#[tokio::test]
async fn the_shell_puts_and_gets_the_files_of_this_repository() {
    let node = Node::start("node1", &[]).await;
    let files = repository().into_iter().step_by(conure_harness::test_size(8, 1));
    let files: BTreeMap<_, _> = files.collect();
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let temp_dir = tempfile::tempdir().unwrap();

    // Store the files through shells that read their commands from standard input, as in a script. Each shell stores
    // only 25 files, so that it finishes within the timeout of `run`.
    let script = temp_dir.path().join("commands");
    for keys in files.keys().collect::<Vec<_>>().chunks(25) {
        let mut commands = String::new();
        for key in keys {
            let key = std::str::from_utf8(key).expect("paths here are UTF-8");
            let path = root.join(key.strip_prefix("repo/").unwrap());
            writeln!(commands, "put {key} --file {}", path.display())
                .expect("writing to a String succeeds");
        }
        fs::write(&script, commands).unwrap();
        let mut puts = conuresh(&node, &["--exit-on-error"]);
        puts.stdin(fs::File::open(&script).unwrap());
        let output = run(puts).await;
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
    let records = node.records("repo%2F").await;
    assert_eq!(records.len(), files.len());
    for (key, bytes) in &files {
        assert!(records[key].value == *bytes, "{}", String::from_utf8_lossy(key));
    }

    // Read some files back through the shell, plus one binary value.
    for key in files.keys().step_by(files.len() / 8) {
        let output = run(conuresh(&node, &["get", std::str::from_utf8(key).expect("UTF-8")])).await;
        assert!(output.status.success() && output.stdout == files[key]);
    }
    let binary: Vec<u8> = (0..=255).cycle().take(1_000_000).collect();
    let (input_path, output_path) = (temp_dir.path().join("there"), temp_dir.path().join("back"));
    fs::write(&input_path, &binary).unwrap();
    let (input_path, output_path) =
        (input_path.display().to_string(), output_path.display().to_string());
    assert!(run(conuresh(&node, &["put", "binary", "--file", &input_path])).await.status.success());
    assert!(run(conuresh(&node, &["get", "binary", "--out", &output_path])).await.status.success());
    assert!(fs::read(&output_path).unwrap() == binary);
    assert_eq!(run(conuresh(&node, &["get", "no-such-key"])).await.status.code(), Some(4));
    let members = run(conuresh(&node, &["members"])).await;
    assert!(String::from_utf8_lossy(&members.stdout).contains(&node.raft_addr()));
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn node_behind_purged_log_catches_up_by_snapshot() {
    let mut cluster = Cluster::start(3, EARLY_PURGE_FLAGS).await;
    let lagging = cluster.follower().await;
    cluster.nodes[lagging].kill();
    let urls =
        cluster.nodes.iter().filter(|node| node.is_running()).map(|node| node.url()).collect();
    let client = client(urls);
    let log_offset = cluster.nodes[lagging].log().len();
    // Write enough for several checkpoints, with value sizes that produce every kind of page.
    for number in 0..600u32 {
        let value = vec![number as u8; 10_000 + number as usize];
        client.put(&number.to_be_bytes(), value, Condition::None).await.unwrap();
    }
    until("a checkpoint and a log purge", async || {
        let leader = &cluster.nodes[cluster.leader().await];
        let stats = leader.get("/raft/stats").await.json();
        (stats["last_snapshot_index"].as_u64()? > 300).then_some(())
    })
    .await;
    cluster.nodes[lagging].restart().await;
    cluster.nodes[lagging].wait_until_ready().await;
    let records = cluster.nodes[lagging].records("").await;
    assert_eq!(records.len(), 600, "{}", &cluster.nodes[lagging].log()[log_offset..]);
    for number in 0..600u32 {
        let stored = &records[&number.to_be_bytes()[..]];
        assert!(stored.value == vec![number as u8; 10_000 + number as usize], "{number}");
    }
}
