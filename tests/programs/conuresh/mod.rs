//! Non-interactive use of the real shell binary: single commands, and commands from a pipe.

mod mistakes;
mod output;
mod rollout;

use std::io::Write;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use crate::harness::scripted::{Request, Response, Server, dead_url, store};
use conure_harness::{TooSlow, too_slow_if, with_growing_timeout_blocking};

struct Shell {
    runtime: tokio::runtime::Runtime,
    server: Server,
}

impl Shell {
    fn new() -> Shell {
        Shell::with_script(store(2))
    }

    fn with_script(script: impl FnMut(&Request) -> Response + Send + 'static) -> Shell {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let server = runtime.block_on(Server::start(script));
        Shell { runtime, server }
    }

    fn command(&self, arguments: &[&str]) -> Command {
        command(&self.server.url, arguments)
    }

    fn run(&self, arguments: &[&str]) -> Output {
        self.run_with_input(arguments, b"")
    }

    /// Runs the shell with `input` on its standard input.
    fn run_with_input(&self, arguments: &[&str], input: &[u8]) -> Output {
        run_with_input(self.command(arguments), input)
    }
}

fn command(server: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_conuresh"));
    command.env("CONURE_SERVER", server).args(arguments);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

fn run_with_input(mut command: Command, input: &[u8]) -> Output {
    let mut child = command.spawn().unwrap();
    let mut stdin = child.stdin.take().unwrap();
    let input = input.to_vec();
    std::thread::scope(|threads| {
        threads.spawn(move || stdin.write_all(&input));
        child.wait_with_output().unwrap()
    })
}

/// Runs a test that waits for the shell's `--timeout` to elapse, and passes it the value for that flag.
fn with_short_timeout(test: impl Fn(&str) -> Result<(), TooSlow>) {
    with_growing_timeout_blocking(Duration::from_millis(400), |timeout| {
        test(&format!("{}ms", timeout.as_millis()))
    });
}

/// Returns [`TooSlow`] if the shell reports that a server did not respond in time.
fn check_in_time(output: &Output) -> Result<(), TooSlow> {
    too_slow_if(text(&output.stderr).contains("no response"), "a request")
}

fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).unwrap()
}

#[test]
fn values_round_trip_byte_for_byte() {
    let shell = Shell::new();
    let all: Vec<u8> = (0..=255).cycle().take(100_000).collect();
    let put = shell.run_with_input(&["put", "k", "-"], &all);
    assert_eq!((text(&put.stdout), put.status.code()), ("OK revision 2\n", Some(0)));
    let get = shell.run(&["get", "k"]);
    assert!(get.stdout == all && get.stderr.is_empty() && get.status.success());

    let file = tempfile::NamedTempFile::new().unwrap();
    let path = file.path().to_str().unwrap();
    let out = shell.run(&["get", "k", "--out", path]);
    assert_eq!(text(&out.stdout), format!("OK 100000 bytes in {path}\n"));
    assert!(shell.run(&["put", "file", "--file", path]).status.success());
    assert!(shell.run(&["get", "file"]).stdout == all);
}

#[test]
fn arguments_are_used_verbatim() {
    let shell = Shell::new();
    for value in ["two words", r"a\n'b'", "", "--stale"] {
        assert!(shell.run(&["put", "--", "k", value]).status.success());
        assert_eq!(text(&shell.run(&["get", "k"]).stdout), value);
    }
    // After a command, the names of the binary's own subcommands are ordinary arguments.
    assert!(shell.run(&["put", "man", "completions"]).status.success());
    assert_eq!(text(&shell.run(&["get", "man"]).stdout), "completions");
}

#[test]
fn failures_have_exit_codes_and_remedies() {
    let shell = Shell::new();
    shell.run(&["put", "k", "v"]);
    for (arguments, code, expected) in [
        (&["get", "none"][..], 4, "key none not found"),
        (&["put", "k", "v", "--if-absent"], 5, "condition_failed"),
        (&["put", "k", "v", "--if-revision", "9"], 5, "condition_failed"),
        (&["remove", "node9"], 4, "unknown_node"),
        (&["remove"], 2, "an ID or --match is missing"),
        (&["remove", "node9", "--except", "node1"], 2, "--except requires --match"),
        (&["remove", "--match", "node*"], 2, "refusing to remove all members"),
        (&["spare"], 2, "--order ID,ID,… is missing"),
        (&["get"], 2, "usage: get KEY"),
        (&["fetch", "k"], 2, "run `help` to list the commands"),
        (&["put", "k", "--file", "/nowhere/f"], 1, "cannot read /nowhere/f: No such file"),
        (&["get", "k", "--out", "/nowhere/f"], 1, "cannot write /nowhere/f: No such file"),
        (&["--timeout", "x"], 2, "invalid value 'x'"),
        (&["--server", "ftp://h:1", "status"], 2, "expected http://host:port"),
        (&["--server", ",", "status"], 2, "no server specified"),
    ] {
        let output = shell.run(arguments);
        assert!(text(&output.stderr).contains(expected), "{arguments:?}: {output:?}");
        assert_eq!(output.status.code(), Some(code), "{arguments:?}: {output:?}");
        assert!(output.stdout.is_empty(), "{arguments:?}: {output:?}");
    }
    let dead = shell.runtime.block_on(dead_url());
    with_short_timeout(|timeout| {
        let output = run_with_input(command(&dead, &["--timeout", timeout, "get", "k"]), b"");
        check_in_time(&output)?;
        assert!(text(&output.stderr).contains("no server can be reached"), "{output:?}");
        assert_eq!(output.status.code(), Some(3));
        Ok(())
    });
    let output = run_with_input(command(&dead, &["help", "get"]), b"");
    assert!(text(&output.stdout).contains("get greeting --meta"));
}

#[test]
fn unknown_outcome_has_distinct_exit_code() {
    with_short_timeout(|timeout| {
        let shell = Shell::with_script(|_: &Request| Response::problem(504, "timeout", "unknown"));
        let output = shell.run(&["--timeout", timeout, "put", "k", "v"]);
        too_slow_if(shell.server.requests().is_empty(), "the first attempt")?;
        assert!(text(&output.stderr).contains("read before writing again"), "{output:?}");
        assert_eq!(output.status.code(), Some(6));
        Ok(())
    });
}

#[test]
fn timeout_reports_last_server_error() {
    with_short_timeout(|timeout| {
        let mut requests = 0;
        let shell = Shell::with_script(move |_: &Request| {
            requests += 1;
            match requests {
                1 => Response::problem(503, "no_leader", "no"),
                _ => Response::Hang,
            }
        });
        let output = shell.run(&["--timeout", timeout, "get", "k"]);
        too_slow_if(shell.server.requests().len() < 2, "the first attempt")?;
        assert!(text(&output.stderr).contains("scripted no_leader (503"), "{output:?}");
        assert!(
            text(&output.stderr).contains("a majority of the voters must be running"),
            "{output:?}"
        );
        Ok(())
    });
}

#[test]
fn watch_of_key_ending_in_slash_suggests_prefix() {
    let output = Shell::new().run(&["watch", "stock/"]);
    assert!(text(&output.stderr).contains("`watch --prefix stock/` for all keys"), "{output:?}");
}

#[test]
fn piped_commands_run_line_by_line() {
    let shell = Shell::new();
    let commands = br#"
# a comment
put greeting "hello world"
put bin\x00key '\x00' --if-absent
set "two\nlines" \xff\xfe
get greeting
get bin\x00key
scan
del greeting
del greeting
quit
put never v
"#;
    let output = shell.run_with_input(&[], commands);
    assert_eq!(text(&output.stderr), "");
    assert_eq!(
        text(&output.stdout),
        "OK revision 2\nOK revision 3\nOK revision 4\nhello world\n\\x00\n\
         bin\\x00key\t\\\\x00\ngreeting\thello world\ntwo\\nlines\t\\xff\\xfe\n\
         OK deleted 1\nOK deleted 0, there was no such key\n"
    );
    assert_eq!(output.status.code(), Some(0));
    assert_eq!(shell.run(&["get", "never"]).status.code(), Some(4));
}

#[test]
fn failing_line_is_reported_and_stops_script_only_with_e_flag() {
    let shell = Shell::new();
    let commands = b"get none\nput a 1\nput b \\q\nput c -\nget a";
    let output = shell.run_with_input(&[], commands);
    assert_eq!(text(&output.stdout), "OK revision 2\n1\n");
    assert_eq!(
        text(&output.stderr),
        "error: line 1: key none not found\n\
         hint: `scan` lists all keys, and `scan PREFIX` lists the keys with a prefix\n\
         error: line 3: unknown escape \\q; valid escapes are \\n \\r \\t \\0 \\\\ \\' \\\" and \\xNN, such as \\x00\n\
         error: line 4: `put KEY -` cannot read standard input, because the shell reads its commands from it; use --file\n"
    );
    assert_eq!(output.status.code(), Some(4));
    let output = shell.run_with_input(&["-e"], commands);
    assert_eq!(text(&output.stdout), "");
    assert_eq!(output.status.code(), Some(4));
}

#[test]
fn script_cannot_read_a_password_from_standard_input() {
    let shell = Shell::new();
    let output = shell.run_with_input(&[], b"login ada --password-file -\n");
    let error = text(&output.stderr);
    assert!(error.contains("`--password-file -` cannot read standard input"), "{error}");
    assert_eq!(output.status.code(), Some(2));
}

#[test]
fn line_inside_quoted_value_is_not_executed() {
    let shell = Shell::new();
    shell.run(&["put", "logs/1", "kept"]);
    let value = "To make room:\ndelete --prefix logs/ --yes\nthen restart.";
    let output =
        shell.run_with_input(&[], format!("put runbook \"{value}\"\nget logs/1\n").as_bytes());
    assert_eq!(text(&output.stdout), "OK revision 3\nkept\n", "{output:?}");
    assert_eq!(text(&shell.run(&["get", "runbook"]).stdout), value);
    // Without the closing quote, the rest of the input is the value of a put that never runs.
    let output =
        shell.run_with_input(&[], format!("get logs/1\nput runbook \"{value}\nget a\n").as_bytes());
    assert_eq!(text(&output.stdout), "kept\n", "{output:?}");
    assert!(text(&output.stderr).starts_with("error: line 2: unclosed quote \":"));
    assert_eq!(output.status.code(), Some(2));
    assert_eq!(text(&shell.run(&["get", "runbook"]).stdout), value);
}

#[test]
fn closed_stdout_is_not_an_error() {
    let shell = Shell::new();
    for arguments in [&["get", "k"][..], &["scan"], &["status"], &["help"]] {
        shell.run_with_input(&["put", "k", "-"], &vec![b'x'; 1_000_000]);
        let mut child = shell.command(arguments).spawn().unwrap();
        drop(child.stdout.take());
        let output = child.wait_with_output().unwrap();
        assert_eq!(output.status.code(), Some(0), "{arguments:?}: {output:?}");
        assert_eq!(text(&output.stderr), "", "{arguments:?}");
    }
    let mut child = shell.command(&[]).spawn().unwrap();
    drop(child.stdout.take());
    let _ = child.stdin.take().unwrap().write_all(b"get none\nget k\nget k\n");
    let output = child.wait_with_output().unwrap();
    assert!(text(&output.stderr).starts_with("error: line 1: key none not found\n"));
    assert!(text(&output.stderr).contains("line 3: the output was closed"), "{output:?}");
    assert_eq!(output.status.code(), Some(4));
}

#[test]
fn deleting_all_keys_requires_confirmation() {
    let shell = Shell::new();
    shell.run_with_input(&[], b"put a 1\nput b 2\n");
    for output in
        [shell.run(&["delete", "--prefix", ""]), shell.run_with_input(&[], b"delete --prefix ''\n")]
    {
        assert_eq!(output.status.code(), Some(2), "{output:?}");
        assert!(text(&output.stderr).contains("hint: add --yes to confirm"), "{output:?}");
    }
    assert_eq!(text(&shell.run(&["delete", "--prefix", "", "--yes"]).stdout), "OK deleted 2\n");
}

#[test]
fn shell_finds_live_server_among_several() {
    let shell = Shell::new();
    let dead = shell.runtime.block_on(dead_url());
    let both = format!("{dead},{}", shell.server.url);
    let output = run_with_input(command(&both, &["put", "k", "v"]), b"");
    assert_eq!(text(&output.stdout), "OK revision 2\n");
    let output = shell.run(&["--server", &dead, "--server", &shell.server.url, "get", "k"]);
    assert_eq!(text(&output.stdout), "v");
}

#[test]
#[allow(clippy::disallowed_methods, reason = "this test reads the file that the shell wrote")]
fn interrupted_backup_keeps_previous_file() {
    let mut should_truncate = false;
    let shell = Shell::with_script(move |request: &Request| {
        if request.target != "/backup" {
            return Response::problem(404, "not_found", "no");
        }
        let backup = Response::ok("all of it").with_header("X-Conure-Revision", 7);
        let backup = backup.with_header("X-Conure-Applied-Index", 9);
        match std::mem::replace(&mut should_truncate, true) {
            false => backup,
            true => backup.truncate_at(3),
        }
    });
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a.backup");
    let path = path.to_str().unwrap();
    let saved = shell.run(&["backup", path]);
    assert_eq!(text(&saved.stdout), format!("OK revision 7, 9 bytes in {path}\n"));
    let truncated = shell.run(&["backup", path]);
    assert_eq!(truncated.status.code(), Some(3), "{truncated:?}");
    assert_eq!(std::fs::read(path).unwrap(), b"all of it");
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1, "no temporary file may remain");
    let piped = Shell::with_script(|_: &Request| {
        Response::ok("all")
            .with_header("X-Conure-Revision", 7)
            .with_header("X-Conure-Applied-Index", 9)
    })
    .run(&["backup", "--raft-only", "-"]);
    assert_eq!(
        (&piped.stdout[..], text(&piped.stderr)),
        (&b"all"[..], "OK revision 7, 3 bytes in -\n")
    );
}
