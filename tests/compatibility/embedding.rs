//! A program that embeds a node as the manual of release 0.8 shows still compiles and runs.

// A copy of that release's `examples/embed.rs`. Never edit it to make a change pass.
#[path = "rust_api/embed_0_8.rs"]
#[allow(dead_code, reason = "`main` is only used when the example runs standalone")]
mod embed_0_8;

#[test]
fn embedding_example_of_0_8_reads_its_own_write() {
    let directory = tempfile::tempdir().unwrap();
    let value = actix::System::new().block_on(embed_0_8::run(directory.path())).unwrap();
    assert_eq!(value, "hello");
}
