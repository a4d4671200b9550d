//! `conure-db check` and `conure-db inspect`, run through the real binary on a directory that is corrupted in one known
//! place. docs/FORMAT.md gives the offsets of the bytes that these tests change. `certificates` tests `conure-db cert`
//! through the real binary too.

mod certificates;
mod directory;
mod streams;

use std::collections::BTreeSet;
use std::fs;

use conure_storage::storage::disk::FileDisk;
use conure_storage::storage::inspect::page::Body;
use serde_json::Value;

use directory::{Directory, KEYS, PAGE_BYTES, RECORDS, STORE_FILE, text};

/// Asserts that the report has exactly one finding, and returns it.
#[track_caller]
fn single_finding(report: &Value) -> &Value {
    let findings = report["findings"].as_array().unwrap();
    assert_eq!(findings.len(), 1, "{report:#}");
    &findings[0]
}

#[track_caller]
fn assert_problem(finding: &Value, expected: &str) {
    let problem = finding["problem"].as_str().unwrap();
    assert!(problem.contains(expected), "{problem}");
}

fn record_count(report: &Value) -> u64 {
    report["store"]["trees"][0]["entries"].as_u64().unwrap()
}

/// Recomputes the checksum of a page.
fn update_checksum(bytes: &mut [u8], page: u64) {
    let page = &mut bytes[page as usize * PAGE_BYTES..][..PAGE_BYTES];
    let checksum = crc32fast::hash(&page[4..]);
    page[..4].copy_from_slice(&checksum.to_le_bytes());
}

#[test]
fn intact_directory_is_described_and_not_modified() {
    let directory = Directory::new();
    let before = directory.state();
    let (status, report) = directory.check();
    assert_eq!(status, 0, "{report:#}");
    assert_eq!(report["status"], "sound");
    assert_eq!(report["findings"], Value::Array(Vec::new()));
    assert_eq!(report["identity"]["name"], "node1");
    assert_eq!(record_count(&report), RECORDS);
    assert_eq!(report["store"]["trees"][0]["levels"], 3);
    assert_eq!(report["store"]["trees"][0]["values"], 1);
    assert_eq!(report["store"]["applied"]["index"], KEYS + 502);
    assert_eq!(report["log"]["first_index"], 1);
    assert_eq!(report["log"]["last"]["index"], 1_502);
    let sizes = ["file_bytes", "live_bytes", "free_bytes"].map(|key| &report["store"][key]);
    let [file, live, free] = sizes.map(|bytes| bytes.as_u64().unwrap());
    assert!(free > 0 && live + free == file, "{live} + {free} of {file}");

    for arguments in [
        &["check"][..],
        &["inspect"],
        &["inspect", "meta"],
        &["inspect", "page", "0"],
        &["inspect", "page", "2"],
        &["inspect", "tree", "records"],
        &["inspect", "tree", "9"],
        &["inspect", "log"],
        &["inspect", "segment", "1"],
    ] {
        let output = directory.run(arguments);
        assert_eq!(output.status.code(), Some(0), "{arguments:?}: {}", text(&output));
        assert!(output.stderr.is_empty() && !output.stdout.is_empty(), "{}", text(&output));
    }
    assert!(directory.state() == before, "a file changed");
}

#[test]
fn directory_without_lock_file_is_checked() {
    let directory = Directory::new();
    fs::remove_file(directory.file("LOCK")).unwrap();
    assert_eq!(directory.check().0, 0);
    assert!(!directory.file("LOCK").exists());
}

#[test]
fn corrupt_leaf_is_reported_with_its_key_range() {
    let directory = Directory::new();
    let (page, keys) = directory.node(0);
    directory.flip_page(page);
    let before = directory.state();
    let (status, report) = directory.check();
    assert!(directory.state() == before, "a file changed");
    assert_eq!((status, &report["status"]), (1, &"damaged".into()));
    let finding = single_finding(&report);
    assert_problem(finding, "checksum");
    assert_eq!(finding["file"], directory.file(STORE_FILE).to_str().unwrap());
    assert_eq!(finding["page"], page);
    assert_eq!(finding["offset"], page * PAGE_BYTES as u64);
    assert_eq!(finding["tree"], 0);
    let from = finding["keys"]["from"].as_str().unwrap();
    let below = finding["keys"]["below"].as_str().unwrap();
    let (first, last) = (&keys[0][..], &keys[keys.len() - 1][..]);
    assert!(from <= first && below > last, "{from} {below} {keys:?}");
    assert_eq!(
        record_count(&report),
        RECORDS - keys.len() as u64,
        "the keys of the other pages should still be counted"
    );

    let printed = text(&directory.run(&["check"]));
    assert!(
        printed.contains(&format!("page {page}, tree 0 records, keys from \"{from}\"")),
        "{printed}"
    );
    let output = directory.run(&["inspect", "page", &page.to_string()]);
    assert_eq!(output.status.code(), Some(1));
    assert!(text(&output).contains("does NOT match"), "{}", text(&output));
    assert_eq!(directory.run(&["inspect", "tree", "records"]).status.code(), Some(1));
}

#[test]
fn corrupt_branch_is_reported_with_its_key_range() {
    let directory = Directory::new();
    let (page, separators) = directory.node(1);
    directory.flip_page(page);
    let (status, report) = directory.check();
    assert_eq!(status, 1);
    let finding = single_finding(&report);
    assert_eq!((&finding["page"], &finding["tree"]), (&page.into(), &0.into()));
    let below = finding["keys"]["below"].as_str().map_or("~", |below| below);
    assert!(below > &separators[separators.len() - 1][..], "{below}");
    assert!(record_count(&report) > 0 && record_count(&report) < KEYS, "{report:#}");
}

#[test]
fn corrupt_root_page_makes_all_keys_unreadable() {
    let directory = Directory::new();
    let store = directory.store();
    let root = store.meta().unwrap().root.trees[0].root.unwrap();
    drop(store);
    directory.flip_page(root.number);
    let (status, report) = directory.check();
    assert_eq!((status, record_count(&report)), (1, 0));
    let finding = single_finding(&report);
    assert_eq!(finding["page"], root.number);
    assert_eq!((&finding["keys"]["from"], &finding["keys"]["below"]), (&"".into(), &Value::Null));
}

#[test]
fn corrupt_value_is_reported_with_its_key() {
    let directory = Directory::new();
    let (page, ()) = directory.find(|_, body| matches!(body, Body::Value { .. }).then_some(()));
    directory.flip(STORE_FILE, page as usize * PAGE_BYTES + 9 * PAGE_BYTES);
    let (status, report) = directory.check();
    assert_eq!((status, record_count(&report)), (1, RECORDS));
    let finding = single_finding(&report);
    assert_eq!((&finding["page"], &finding["tree"]), (&page.into(), &0.into()));
    assert_eq!(finding["keys"]["from"], "big");
    assert!(text(&directory.run(&["check"])).contains("key \"big\""));
}

#[test]
fn simultaneous_corruptions_are_all_reported() {
    let directory = Directory::new();
    let (leaf, _) = directory.node(0);
    let (value, ()) = directory.find(|_, body| matches!(body, Body::Value { .. }).then_some(()));
    let (map, ()) = directory.find(|_, body| matches!(body, Body::MapGroup { .. }).then_some(()));
    for page in [leaf, value, map] {
        directory.flip_page(page);
    }
    directory.flip("log-0000000000000001.seg", 20_000);
    directory.flip("identity", 40);
    let (status, report) = directory.check();
    assert_eq!(status, 1);
    let findings = report["findings"].as_array().unwrap();
    let pages = findings.iter().filter_map(|finding| finding["page"].as_u64());
    assert_eq!(pages.collect::<BTreeSet<_>>(), BTreeSet::from([leaf, value, map]));
    for file in ["log-0000000000000001.seg", "identity"] {
        let file = directory.file(file);
        let is_reported = findings.iter().any(|it| it["file"] == file.to_str().unwrap());
        assert!(is_reported, "{report:#}");
    }
    assert_eq!(findings.len(), 5, "{report:#}");
}

#[test]
fn corrupt_free_map_is_reported() {
    let directory = Directory::new();
    let (page, ()) = directory.find(|_, body| matches!(body, Body::MapGroup { .. }).then_some(()));
    directory.flip_page(page);
    let (status, report) = directory.check();
    assert_eq!((status, record_count(&report)), (1, RECORDS));
    let finding = single_finding(&report);
    assert_problem(finding, "free space map: expected checksum");
    assert_eq!((&finding["page"], &finding["tree"]), (&page.into(), &Value::Null));

    let directory = Directory::new();
    let (root, ()) = directory.find(|_, body| matches!(body, Body::MapRoot(_)).then_some(()));
    directory.flip_page(root);
    let (status, report) = directory.check();
    assert_eq!((status, &single_finding(&report)["page"]), (1, &root.into()));
    assert_eq!(report["store"]["free_bytes"], Value::Null);
}

/// Changes a page's bit in the free-space map, and updates the free count and the checksums to match. This imitates a
/// bug in the store, since a disk fault would not leave them consistent.
fn set_page_live(directory: &Directory, page: u64, live: bool) {
    let (map, ()) = directory.find(|_, body| matches!(body, Body::MapGroup { .. }).then_some(()));
    let (root, ()) = directory.find(|_, body| matches!(body, Body::MapRoot(_)).then_some(()));
    directory.change(STORE_FILE, |bytes| {
        let byte = &mut bytes[map as usize * PAGE_BYTES + 32 + page as usize / 8];
        assert_eq!(
            *byte >> (page % 8) & 1 == 1,
            !live,
            "page {page} is already in the requested state"
        );
        *byte ^= 1 << (page % 8);
        let count = &mut bytes[root as usize * PAGE_BYTES + 32 + 14..][..4];
        let free = u32::from_le_bytes((&*count).try_into().expect("four bytes"));
        let free = if live { free - 1 } else { free + 1 };
        count.copy_from_slice(&free.to_le_bytes());
        update_checksum(bytes, map);
        update_checksum(bytes, root);
    });
}

#[test]
fn live_page_marked_free_is_reported() {
    let directory = Directory::new();
    let (page, _) = directory.node(0);
    set_page_live(&directory, page, false);
    let (status, report) = directory.check();
    assert_eq!((status, &single_finding(&report)["page"]), (1, &page.into()), "{report:#}");
}

#[test]
fn leaked_page_is_reported() {
    let directory = Directory::new();
    let store = directory.store();
    let end = store.len_bytes() / PAGE_BYTES as u64;
    let is_free = |&number: &u64| store.page(number).unwrap().unwrap().is_live == Some(false);
    let page = (2..end).find(is_free).unwrap();
    drop(store);
    set_page_live(&directory, page, true);
    let (status, report) = directory.check();
    assert_eq!((status, &single_finding(&report)["page"]), (1, &page.into()), "{report:#}");
    assert_problem(single_finding(&report), "found leaked pages");
}

#[test]
fn corrupt_meta_page_is_reported_and_the_other_is_used() {
    for page in 0..2 {
        let directory = Directory::new();
        directory.flip(STORE_FILE, page * PAGE_BYTES + 20);
        let (status, report) = directory.check();
        assert_eq!(status, 1);
        let finding = single_finding(&report);
        assert_eq!(finding["page"], page);
        assert_problem(finding, "opens with the other");
        assert!(record_count(&report) > 0);
        assert_eq!(directory.run(&["inspect", "meta"]).status.code(), Some(1));
    }
    let directory = Directory::new();
    directory.flip(STORE_FILE, 20);
    directory.flip(STORE_FILE, PAGE_BYTES + 20);
    let (status, report) = directory.check();
    assert_eq!((status, &report["store"]), (1, &Value::Null));
    assert_eq!(report["findings"].as_array().map(Vec::len), Some(2));
}

#[test]
fn truncated_file_is_reported() {
    let directory = Directory::new();
    let len = directory.read(STORE_FILE).len();
    directory.change(STORE_FILE, |bytes| bytes.truncate(len - PAGE_BYTES));
    let (status, report) = directory.check();
    assert_eq!(status, 1);
    let findings = report["findings"].as_array().unwrap();
    assert_eq!(findings[0]["offset"], len - PAGE_BYTES);
    assert_problem(&findings[0], "the file is truncated here");
}

#[test]
fn corrupt_log_is_reported_and_later_segments_are_read() {
    let segments = Directory::new().check().1["log"]["segments"].as_array().unwrap().len();
    assert!(segments >= 4, "{segments} segments");
    let last = format!("log-{segments:016x}.seg");
    let first = "log-0000000000000001.seg";
    for (file, offset, problem) in [
        (first, 20_000, "an acknowledged record is missing"),
        (&last, 6_000, "an acknowledged record is corrupt"),
        (first, 100, "checksum mismatch in the segment header"),
    ] {
        let directory = Directory::new();
        directory.flip(file, offset);
        let before = directory.state();
        let (status, report) = directory.check();
        assert!(directory.state() == before, "a file changed");
        assert_eq!(status, 1, "{report:#}");
        let finding = single_finding(&report);
        assert_problem(finding, problem);
        assert_eq!(finding["file"], directory.file(file).to_str().unwrap());
        let found = finding["offset"].as_u64().unwrap() as usize;
        assert!(found <= offset && offset < found + 4_096, "{found} for {offset}");
        let read = report["log"]["segments"].as_array().unwrap();
        assert_eq!(read.last().unwrap()["sequence"], segments);
        assert_eq!(directory.run(&["inspect", "log"]).status.code(), Some(1));
    }
}

#[test]
fn torn_log_tail_is_not_corruption() {
    let directory = Directory::new();
    let report = directory.check().1;
    let segments = report["log"]["segments"].as_array().unwrap();
    let end = segments.last().unwrap()["end"].as_u64().unwrap() as usize;
    let last = format!("log-{:016x}.seg", segments.len());
    // The last flush wrote two records of 48 + 100 bytes, each rounded up to 152. Corrupt the first.
    directory.flip(&last, end - 2 * 152 + 60);
    let before = directory.state();
    let (status, report) = directory.check();
    assert!(directory.state() == before, "a file changed");
    assert_eq!(status, 0, "{report:#}");
    assert_eq!(report["log"]["torn"]["offset"], end - 2 * 152);
    assert_eq!(report["log"]["last"]["index"], 1_500);
}

#[test]
fn gap_between_store_and_log_is_reported() {
    let directory = Directory::new();
    directory.purge_log(1_000);
    assert_eq!(directory.check().0, 0);
    fs::remove_file(directory.file(STORE_FILE)).unwrap();
    let (status, report) = directory.check();
    assert_eq!((status, &report["log"]["purged"]["index"]), (1, &1_000.into()));
    assert_problem(single_finding(&report), "the store is empty, but the log begins after T1-1000");
}

#[test]
fn uncheckable_directory_is_refused_with_reason() {
    #[track_caller]
    fn assert_refused(directory: &Directory, expected: &str) {
        let (status, report) = directory.check();
        assert_eq!((status, &report["status"]), (2, &"unopened".into()));
        assert!(report["error"].as_str().unwrap().contains(expected), "{report}");
        let output = directory.run(&["check"]);
        assert_eq!(output.status.code(), Some(2));
        assert!(text(&output).contains(expected), "{}", text(&output));
    }
    let directory = Directory::new();
    let node = FileDisk::open(directory.path()).unwrap();
    assert_refused(&directory, "in use by a running node; stop the node first");
    assert_eq!(directory.run(&["inspect"]).status.code(), Some(2));
    drop(node);
    assert_eq!(directory.check().0, 0);

    let newer = Directory::new();
    newer.change(STORE_FILE, |bytes| {
        let page = &mut bytes[..PAGE_BYTES];
        page[8] = 99;
        let checksum = crc32fast::hash(&[&page[..12], &page[16..512]].concat());
        page[12..16].copy_from_slice(&checksum.to_le_bytes());
    });
    assert_refused(&newer, "format version 99");

    let newer = Directory::new();
    newer.change("log-0000000000000002.seg", |bytes| {
        bytes[8] = 9;
        bytes[12..16].fill(0);
        let checksum = crc32fast::hash(&bytes[..4_096]);
        bytes[12..16].copy_from_slice(&checksum.to_le_bytes());
    });
    assert_refused(&newer, "format version 9");

    let foreign = Directory::new();
    foreign.change(STORE_FILE, |bytes| bytes[..2 * PAGE_BYTES].fill(b'x'));
    assert_refused(&foreign, "not a ConureDB store");

    let empty = Directory::new();
    for name in empty.state().keys() {
        fs::remove_file(empty.file(name)).unwrap();
    }
    assert_refused(&empty, "no node data found");
    assert!(empty.state().is_empty(), "a file was created");
    fs::remove_dir(empty.path()).unwrap();
    assert_refused(&empty, "No such file or directory");
    assert!(!empty.path().exists());
    fs::create_dir(empty.path()).expect("the directory should be recreated for cleanup");
}

#[test]
fn inspect_rejects_missing_page_tree_or_segment() {
    let directory = Directory::new();
    for (arguments, expected) in [
        (["page", "99999999"], "is beyond the end of the file"),
        (["tree", "branches"], "unknown tree"),
        (["tree", "10"], "unknown tree"),
        (["segment", "77"], "segment 77 not found"),
    ] {
        let output = directory.run(&["inspect", arguments[0], arguments[1]]);
        assert_eq!(output.status.code(), Some(2));
        assert!(text(&output).contains(expected), "{}", text(&output));
    }
}

#[test]
fn data_dir_variable_is_parsed_like_a_node_does() {
    let directory = Directory::new();
    let quoted = format!("\"{}\"\r", directory.path().display());
    let output = std::process::Command::new(env!("CARGO_BIN_EXE_conure-db"))
        .arg("check")
        .env("CONURE_DATA_DIR", quoted)
        .output()
        .expect("the binary should start");
    let printed = text(&output);
    assert!(printed.ends_with(&format!("{} is sound\n", directory.path().display())), "{printed}");
}
