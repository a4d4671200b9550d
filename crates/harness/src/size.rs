//! The choice between the short and the full size of randomized tests.

/// Returns `full` if `CONUREDB_TEST_SIZE=full` is set, as in `.ci/run full`, and otherwise `short`, which keeps
/// `cargo test` quick.
#[allow(unreachable_pub, reason = "`conure-harness` includes this file, and exports it")]
pub fn test_size<T>(short: T, full: T) -> T {
    if std::env::var_os("CONUREDB_TEST_SIZE").is_some_and(|size| size == "full") {
        full
    } else {
        short
    }
}
