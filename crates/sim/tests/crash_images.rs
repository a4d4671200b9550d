//! Tests of `conure-sim crash` and `flips` through the real binary, with fewer images than in CI.

use std::process::{Command, Output};

use conure_harness::test_size;
use serde_json::Value;

fn sim(arguments: &[String]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_conure-sim"));
    command.args(arguments).output().expect("failed to run the binary")
}

/// Asserts that a run succeeds, and returns its final JSON line.
#[track_caller]
fn report(arguments: &[String]) -> Value {
    let output = sim(arguments);
    let stdout = String::from_utf8_lossy(&output.stdout);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stdout}{errors}");
    serde_json::from_str(stdout.lines().last().expect("output is empty"))
        .expect("the last line is not JSON")
}

#[test]
fn crash_images_keep_durable_state() {
    let images: u64 = test_size(1_000, 6_000);
    let totals = report(&["crash".into(), format!("--images={images}"), "--json".into()]);
    assert_eq!(totals, serde_json::json!({ "images": images, "bad": 0 }));
}

#[test]
fn flipped_bits_are_never_served() {
    let flips: u64 = test_size(500, 3_000);
    let totals = report(&["flips".into(), format!("--flips={flips}"), "--json".into()]);
    assert_eq!((&totals["flips"], &totals["served"]), (&flips.into(), &0.into()));
    let count = |name: &str| totals[name].as_u64().expect(name);
    assert_eq!(count("refused") + count("found_by_check") + count("unused"), flips);
    assert!(count("refused") > flips / 10, "{totals}");
}

#[test]
fn image_is_reproduced_by_its_seed() {
    // Workload 2 (a node), with a random power cut before disk call 40.
    let seed = (2_u64 << 20 | 40) << 4 | 3;
    let arguments = ["crash".to_owned(), format!("--seed={seed}")];
    let (once, again) = (sim(&arguments), sim(&arguments));
    let text = String::from_utf8_lossy(&once.stdout);
    assert!(text.contains(&format!("image {seed} of workload 2, after")), "{text}");
    let without_time = |output: &Output| {
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        text.lines()
            .take_while(|line| !line.contains("1 images"))
            .map(str::to_owned)
            .collect::<Vec<_>>()
    };
    assert_eq!(without_time(&once), without_time(&again));
    assert_eq!(sim(&["crash".to_owned(), "--seed=15".to_owned()]).status.code(), Some(2));
}
