//! Tests of the times and users of versions and tokens, and of the search by time. The model checks every way to read a version.

use super::*;
use crate::storage::kv::ChangeId;

fn write(name: &str) -> Operation {
    put(name, "v", Condition::None)
}

fn access(change: AccessChange) -> Operation {
    Operation::Access(Box::new(change))
}

fn add_admin(name: &str) -> Operation {
    let roles = Some(vec![ADMIN.to_owned()]);
    access(AccessChange::SetUser { name: name.to_owned(), roles, password: None })
}

/// Describes the versions of a key, newest first.
fn history(driver: &Driver, name: &str) -> Vec<String> {
    let state = driver.snapshot();
    let versions = state.versions(&key(name), ChangeId::after_revision(state.revision())).unwrap();
    Vec::from_iter(versions.map(Result::unwrap).map(|version| {
        let Authorship { time_ms, user } = version.authorship;
        let time = time_ms.map_or("-".into(), |ms| ms.to_string());
        format!("{} {time} {}", version.kind.name(), user.as_deref().unwrap_or("-"))
    }))
}

#[test]
fn versions_keep_their_time_and_user_through_removals_and_changes_of_the_clock() {
    let mut driver = Driver::new();
    driver.apply(Operation::Raise { level: OLDEST_LIVE_LEVEL });
    driver.apply(add_admin(ROOT));
    driver.apply_as(ROOT, 500, add_admin("ada"));
    driver.apply_as("ada", 1_000, write("k"));
    driver.apply(Operation::Raise { level: NEWEST_LEVEL });
    driver.apply_as("ada", 2_000, write("k"));
    driver.apply_as(ROOT, 2_500, access(AccessChange::RemoveUser { name: "ada".into() }));
    driver.apply(Operation::ClockAhead { ms: 700 });
    driver.apply_as("bob", 3_000, Operation::Delete { key: key("k"), condition: Condition::None });
    let (value, condition, lifetime) = ("v".into(), Condition::None, Lifetime::Ttl { ms: 10 });
    driver.apply_as("bob", 4_000, Operation::Put { key: key("k"), value, condition, lifetime });
    driver.apply_as(ROOT, 5_000, put("k", "v", Condition::Absent));
    let expected = [
        "put 4300 root",
        "expire 4300 -",
        "put 3300 bob",
        "delete 2300 bob",
        "put 2000 ada",
        "put - -",
    ];
    assert_eq!(history(&driver, "k"), expected);
}

#[test]
fn authorship_takes_nine_bytes_whatever_the_name() {
    let stored_bytes = |level| {
        let mut driver = Driver::new();
        driver.apply(Operation::Raise { level });
        (1..=3).for_each(|ms| drop(driver.apply_as(&"n".repeat(256), ms, write("k"))));
        let state = driver.snapshot();
        let record = state.entries(crate::storage::kv::KV).next().unwrap().unwrap().1;
        record.len() as u64 + state.kept_changes().1
    };
    assert_eq!(stored_bytes(NEWEST_LEVEL) - stored_bytes(OLDEST_LIVE_LEVEL), 3 * 9);
}

#[test]
fn time_gives_the_exact_revision_once_versions_have_times() {
    let mut driver = Driver::new();
    driver.apply(Operation::Raise { level: OLDEST_LIVE_LEVEL });
    (1_000..1_004).for_each(|ms| drop(driver.apply_as("ada", ms, write("k"))));
    driver.apply(Operation::Raise { level: NEWEST_LEVEL });
    for ms in (2_000..2_100).step_by(2) {
        let delete = Operation::DeleteRange { range: KeyRange::prefix("k") };
        driver.apply_as("ada", ms, if ms % 4 == 0 { delete } else { write("k") });
    }
    let at = |ms| driver.snapshot().revisions_at(ms, &KeyRange::default()).unwrap();
    for ms in 2_000..2_100 {
        let revision = 6 + (ms - 2_000) / 2;
        assert_eq!(at(ms), (Some(revision), revision), "at {ms}");
    }
    assert_eq!(at(1_002), (Some(2), 5));
    assert_eq!(at(9_000), (Some(55), 55));
}

#[test]
fn time_before_the_history_has_no_revision() {
    let mut driver = Driver::at_newest_level();
    (1..=9).for_each(|second| drop(driver.apply_as("ada", second * 1_000, write("k"))));
    let at =
        |driver: &Driver, ms| driver.snapshot().revisions_at(ms, &KeyRange::default()).unwrap();
    assert_eq!(at(&driver, 999), (Some(1), 1));
    driver.apply(Operation::Retain(Retention { changes: 3, bytes: u64::MAX, age_ms: None }));
    assert_eq!([at(&driver, 6_500).0, at(&driver, 7_000).0], [None, Some(8)]);
}

#[test]
fn token_details_live_as_long_as_their_token() {
    let mut driver = Driver::at_newest_level();
    driver.apply(add_admin(ROOT));
    let [plain, labeled, unknown] = ["a", "b", "c"].map(hash_of);
    let (user, label) = (ROOT.to_owned(), "deploy".to_owned());
    driver.apply_as(
        ROOT,
        10,
        access(AccessChange::AddToken { hash: plain, user: user.clone(), ttl_ms: 0 }),
    );
    driver.apply_as(
        ROOT,
        20,
        access(AccessChange::AddLabeledToken { hash: labeled, user, ttl_ms: 0, label }),
    );
    driver.apply_as(ROOT, 30, Operation::Tick);
    driver.apply(Operation::RecordTokenUse { hashes: vec![labeled, unknown] });
    let details = |label: Option<&str>, created_at_ms, last_used_at_ms| TokenDetails {
        label: label.map(str::to_owned),
        created_at_ms: Some(created_at_ms),
        last_used_at_ms,
    };
    let used = (labeled, details(Some("deploy"), 20, Some(30)));
    let both = [(plain, details(None, 10, None)), used.clone()];
    assert_eq!(driver.snapshot().token_details().unwrap(), both.into());
    driver.apply_as(ROOT, 40, access(AccessChange::RemoveToken { hash: plain }));
    assert_eq!(driver.snapshot().token_details().unwrap(), [used].into());
}
