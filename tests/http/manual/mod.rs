//! Checks docs/API.md row by row against real processes: once on a single node, and once on a follower in a cluster of
//! three.
//!
//! Every table row of that page must have either a [`Case`], which quotes the start of the row and verifies it, or an
//! entry in `COVERED_ELSEWHERE` that names the test that verifies it. The cases share a cluster and run sequentially,
//! each with its own keys. They use `harness::raw_http`, which sends exactly the bytes it is given and
//! validates the responses against the OpenAPI document. The node under test must serve the same document at
//! `/openapi.json`.
//!
//! ```text
//! fixture.rs   the node under test, its cluster, and request helpers
//! keys.rs      single keys: values, conditions, retries, read options
//! ranges.rs    pagination, streams, counts, deletes, history
//! txn.rs       transactions
//! modify.rs    add, touch, copy and rename
//! leases.rs    TTLs and leases
//! watch.rs     watches
//! members.rs   cluster status and membership changes; backups, file compaction, probes
//! errors.rs    every error code that a healthy node returns
//! logs.rs      log output
//! quorum.rs    responses of a follower that has lost its quorum
//! ```

mod errors;
mod fixture;
mod keys;
mod leases;
mod logs;
mod members;
mod modify;
mod quorum;
mod ranges;
mod txn;
mod watch;

use futures_util::future::LocalBoxFuture;

use fixture::Fixture;

const API: &str = include_str!("../../../docs/API.md");
const OPERATIONS: &str = include_str!("../../../docs/OPERATIONS.md");

/// Returns the text that the cases must cover: the API page after its overview, and the logging section of the
/// operations page.
fn documentation() -> String {
    let (_, api) = API.split_once("\n## ").expect("a section after the overview");
    let (_, rest) = OPERATIONS.split_once("\n### The log\n").expect("a section on the log");
    let (log, _) = rest.split_once("\n## ").expect("the end of the section");
    [api, log].concat()
}

/// A table row or sentence of the documentation, and the check that verifies it.
pub struct Case {
    /// The start of the row, or a quotation from a paragraph.
    quote: &'static str,
    check: fn(&Fixture) -> LocalBoxFuture<'_, ()>,
}

/// Declares a module's `CASES` as `"quotation" => check` pairs, in the order in which they run.
macro_rules! cases {
    ($($quote:literal => $check:ident,)*) => {
        pub const CASES: &[$crate::http::manual::Case] =
            &[$($crate::http::manual::Case { quote: $quote, check: |at| Box::pin($check(at)) }),*];
    };
}
use cases;

/// Returns all cases except `quorum::CASES`, which need a cluster without a quorum. Cases that read history run before
/// those that cause it to be trimmed.
fn all_cases() -> impl Iterator<Item = &'static Case> {
    let groups = [
        keys::CASES,
        ranges::CASES,
        txn::CASES,
        modify::CASES,
        watch::CASES,
        leases::CASES,
        logs::CASES,
        members::CASES,
        errors::CASES,
    ];
    groups.into_iter().flatten()
}

/// Rows that cannot be verified quickly on a healthy node, each with the test that covers it.
const COVERED_ELSEWHERE: &[(&str, &str)] = &[
    (
        "| `Accept: text/event-stream`",
        "tests/cluster/outcomes.rs: watch_that_resumes_in_a_recreated_store_is_told",
    ),
    (
        "| neither | the header `X-Conure-Cluster-Id`",
        "tests/cluster/outcomes.rs: watch_that_resumes_in_a_recreated_store_is_told",
    ),
    (
        "| `revision=`, a cursor, `Last-Event-ID`",
        "tests/cluster/backup.rs: backup_under_load_restores_as_new_cluster",
    ),
    (
        "| an `ETag`, `mod_revision` or",
        "tests/cluster/backup.rs: backup_under_load_restores_as_new_cluster",
    ),
    ("| a fencing token |", "tests/cluster/backup.rs: backup_under_load_restores_as_new_cluster"),
    ("| `slow_watcher` |", "tests/http/contract/watch.rs, tests/cluster/watch.rs"),
    ("| `not_ready` |", "tests/cluster/watch.rs: shutdown_closes_watches_immediately"),
    (
        "| `overloaded` |",
        "tests/http/contract/watch.rs: unshared_batches_count_against_byte_budget",
    ),
    (
        "| `storage_failed` |",
        "crates/sim/tests/simulation/corruption.rs: single_node_reports_corruption_and_serves_intact_data",
    ),
    ("| 429 | `slow_watcher` |", "tests/http/contract/watch.rs, tests/cluster/watch.rs"),
    (
        "| 500 | `storage_failed`, `internal` |",
        "crates/sim/tests/simulation/corruption.rs; `internal` means a bug and has no test",
    ),
    ("| `POST /login`, also with", "tests/http/contract/authorization.rs, tests/cluster/users.rs"),
    ("| `GET /permissions` |", "tests/http/contract/permissions.rs"),
    ("| 424 |", "tests/http/contract/relay.rs, console/tests/pages/cluster.test.js"),
    ("| `GET /whoami` |", "tests/http/contract/authorization.rs, tests/cluster/users.rs"),
    ("| `GET /access` |", "tests/http/contract/authorization.rs"),
    ("| `POST /access` with one change |", "tests/cluster/users.rs"),
    ("| 401 | `unauthorized` |", "tests/http/contract/authorization.rs, tests/cluster/users.rs"),
    (
        "| 403 | `local_only` |",
        "tests/http/contract/openapi_coverage.rs, clients/conformance/test_exposure.py",
    ),
    ("| 403 | `forbidden` |", "tests/http/contract/authorization.rs, tests/cluster/users.rs"),
    ("| `at=TIME` |", "tests/cluster/teams/authorship.rs: reads_take_a_time_exactly"),
    ("| `PUT /quotas?", "tests/cluster/teams/quotas.rs"),
    ("| `DELETE /quotas?", "tests/cluster/teams/quotas.rs"),
    ("| `GET /quotas` |", "tests/cluster/teams.rs"),
    ("| 409 | `quota_exceeded` |", "tests/cluster/teams/quotas.rs"),
    ("| 403 | `read_only` |", "tests/cluster/kvs/requests.rs"),
    (
        "| 507 | `storage_full` |",
        "tests/cluster/full_disk.rs: full_disk_refuses_puts_allows_reads_and_deletes_and_recovers",
    ),
];

#[test]
fn every_documented_row_has_a_case() {
    let documentation = documentation();
    let rows: Vec<&str> = documentation
        .lines()
        .filter(|line| line.starts_with("| ") && !HEADER_ROWS.iter().any(|it| line.starts_with(it)))
        .collect();
    assert!(rows.len() > 80, "only {} rows were found", rows.len());
    let covered = || {
        let elsewhere = COVERED_ELSEWHERE.iter().map(|(line, _)| *line);
        all_cases().chain(quorum::CASES).map(|case| case.quote).chain(elsewhere)
    };
    let uncovered: Vec<&&str> =
        rows.iter().filter(|row| !covered().any(|line| row.starts_with(line))).collect();
    assert!(uncovered.is_empty(), "no case covers {uncovered:#?}");
    let stale: Vec<&str> = covered().filter(|line| !documentation.contains(line)).collect();
    assert!(stale.is_empty(), "the documentation no longer contains {stale:#?}");
}

/// The beginnings of the tables' header rows.
const HEADER_ROWS: &[&str] = &[
    "| Request |",
    "| Parameter |",
    "| Header |",
    "| Key | In flight |",
    "| In `compare` |",
    "| In `success` and `failure` |",
    "| `code` | When |",
    "| Status | Code |",
    "| Target | Level |",
    "| Remembered | Then |",
    "| The client sends |",
];

async fn check_document(fixture: &Fixture) {
    let document = fixture.get("/openapi.json").await.json();
    assert!(
        document == *crate::harness::document::DOCUMENT,
        "the node serves a different OpenAPI document"
    );
}

async fn run_cases(fixture: &Fixture, cases: impl Iterator<Item = &'static Case>) {
    for case in cases {
        // On a failure, the last line printed identifies the case.
        println!("{}: {}", fixture.name(), case.quote);
        (case.check)(fixture).await;
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn single_node_matches_documentation() {
    let fixture = Fixture::single_node().await;
    check_document(&fixture).await;
    run_cases(&fixture, all_cases()).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn follower_matches_documentation() {
    let mut fixture = Fixture::follower().await;
    check_document(&fixture).await;
    run_cases(&fixture, all_cases()).await;
    // The first of these cases must follow at once, while the node still has a connection to its leader.
    fixture.lose_quorum().await;
    run_cases(&fixture, quorum::CASES.iter()).await;
}
