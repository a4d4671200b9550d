//! The short help of both programs, and the listing of the settings.

use std::process::Command;

#[test]
fn short_help_fits_one_screen_and_has_three_examples() {
    let (server, shell) = (env!("CARGO_BIN_EXE_conure-db"), env!("CARGO_BIN_EXE_conuresh"));
    for (program, words, only_in_long_help) in [
        (server, &[][..], "--follower-mode"),
        (server, &["etcd"], "--wal-dir"),
        (shell, &[], "--exit-on-error"),
    ] {
        let [short, long] = ["-h", "--help"].map(|flag| {
            let output = Command::new(program).args(words).arg(flag).output().unwrap();
            assert!(output.status.success(), "{output:?}");
            String::from_utf8(output.stdout).unwrap()
        });
        assert!(
            short.lines().count() <= 40 && short.lines().all(|line| line.len() <= 80),
            "{short}"
        );
        assert_eq!(short.lines().filter(|line| line.starts_with("  conure")).count(), 3, "{short}");
        assert!(!short.contains(only_in_long_help) && long.contains(only_in_long_help), "{long}");
    }
}

#[test]
fn settings_can_be_printed_into_a_closed_pipe() {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let mut command = Command::new(env!("CARGO_BIN_EXE_conure-db"));
    assert!(command.arg("--check-config").stdout(writer).status().unwrap().success());
}
