//! The interactive shell: prompt, completion, colours, confirmations, `top` and Ctrl-C.

use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use crate::programs::demo::terminal::Terminal;
use crate::programs::demo::{DemoDir, WAIT_TIMEOUT};

const CONURE_DB: &str = env!("CARGO_BIN_EXE_conure-db");
const CONURESH: &str = env!("CARGO_BIN_EXE_conuresh");

/// Returns whether the last line is an idle prompt of a node that knows a leader.
fn is_at_prompt(screen: &str) -> bool {
    let last = last_line(screen);
    last.ends_with("leader>") && !is_disconnected(screen) || last.contains(" follower of ")
}

/// Returns whether the prompt shows no server or no leader. The shell refreshes that status with the next prompt.
fn is_disconnected(screen: &str) -> bool {
    let last = last_line(screen);
    ["no server>", "no leader>", "not ready>"].iter().any(|label| last.ends_with(label))
}

fn last_line(screen: &str) -> &str {
    screen.lines().last().unwrap_or_default().trim_end()
}

/// Waits for a prompt. On a busy machine the prompt may show that no server responded in time; Enter refreshes it.
fn wait_for_prompt(terminal: &Terminal) -> String {
    loop {
        let screen =
            terminal.until("a prompt", |screen| is_at_prompt(screen) || is_disconnected(screen));
        if is_at_prompt(&screen) {
            return screen;
        }
        terminal.press(&["Enter"]);
        terminal.until("the next prompt", |now| now != screen);
    }
}

/// Presses Tab until the input is completed to `line`. One press may not suffice, because the shell offers no
/// completions if the server responds too slowly.
fn complete_to(terminal: &Terminal, line: &str) {
    let mut tries = 0;
    while !terminal.shows_soon(line) {
        assert!(tries < 30, "no completion to {line} on\n{}", terminal.screen());
        tries += 1;
        // Escape closes the empty completion menu.
        terminal.press(&["Escape"]);
        terminal.press(&["Tab"]);
    }
}

fn demo(dir: &DemoDir) -> Terminal {
    let terminal = Terminal::run(&[CONURE_DB, "demo"], &[("TMPDIR", dir.path())]);
    wait_for_prompt(&terminal);
    terminal
}

/// Returns the URL that the demo printed for `node`.
fn url_of(terminal: &Terminal, node: &str) -> String {
    let screen = terminal.screen();
    let line = screen.lines().find(|line| line.starts_with(node)).unwrap();
    line.split_whitespace().nth(1).unwrap().to_owned()
}

/// Sends sixty lines at once, as when they are pasted or typed ahead, so all but the first arrive while a command is
/// running. No line may be lost. Then checks that a program run by `lock` gets the terminal in its normal (cooked)
/// mode, and that input goes to the prompt again after the program has exited.
#[test]
#[ignore = "needs tmux"]
fn input_typed_during_a_command_runs_next() {
    let dir = DemoDir::empty();
    let terminal = demo(&dir);
    let lines: String = (1..=60).map(|nth| format!("put many/{nth} value{nth}\r")).collect();
    terminal.type_text(&lines);
    terminal.wait_for_text("OK revision 61");
    let screen = wait_for_prompt(&terminal);
    for revision in 2..=61 {
        assert!(screen.contains(&format!("OK revision {revision}\n")), "{revision} on\n{screen}");
    }
    terminal.enter("get many/37");
    terminal.wait_for_text("value37");

    wait_for_prompt(&terminal);
    terminal.enter("lock seat -- sh -c 'read line; echo heard $line; stty -a'");
    terminal.until("the lock", |screen| screen.contains("sh -c") && !is_at_prompt(screen));
    terminal.enter("a line");
    terminal.wait_for_text("heard a line");
    let screen =
        terminal.until("the terminal modes", |now| now.contains("echoke") && is_at_prompt(now));
    let modes: Vec<&str> = screen.split_whitespace().collect();
    assert!(["icrnl", "icanon", "echo"].iter().all(|mode| modes.contains(mode)), "{screen}");
    terminal.type_text("put last 1\rget last\r");
    terminal.until("the last two commands", |screen| screen.contains("> get last\n1"));
    terminal.press(&["C-d"]);
    assert_eq!(terminal.wait_for_exit(), 0);
}

/// Simulates pasting a block of lines whose first line starts the program: all input, including the reply to a
/// confirmation, arrives before the first prompt.
#[test]
#[ignore = "needs tmux"]
fn input_typed_before_first_prompt_is_executed() {
    let dir = DemoDir::empty();
    let start = tempfile::tempdir().unwrap();
    let start = start.path().join("start");
    let wrapper = "until [ -e \"$START\" ]; do sleep 0.02; done; exec \"$@\"";
    let variables = [("TMPDIR", dir.path()), ("START", start.to_str().unwrap())];
    let terminal = Terminal::run(&["sh", "-c", wrapper, "sh", CONURE_DB, "demo"], &variables);
    terminal.type_text("put a 1\rput b \"two\rlines\"\rdelete --prefix ''\ryes\rput c 3\rget ");
    terminal.wait_for_text("put c 3\nget");
    std::fs::write(&start, "").unwrap();
    terminal.until("the unfinished line", |screen| last_line(screen).contains("> get"));
    terminal.type_text("c\r");
    terminal.wait_for_text("get c\n3\n");
    let screen = wait_for_prompt(&terminal);
    for expected in ["OK revision 2\n", "OK revision 3\n", "OK deleted 2\n", "OK revision 5\n"] {
        assert!(screen.contains(expected), "{expected} on\n{screen}");
    }
    terminal.press(&["C-d"]);
    assert_eq!(terminal.wait_for_exit(), 0);
}

#[test]
#[ignore = "needs tmux"]
fn prompt_edits_completes_confirms_and_follows_failover() {
    let dir = DemoDir::empty();
    let terminal = demo(&dir);

    // A quoted string continues on the next line.
    terminal.enter("put greeting/1 \"hello");
    terminal.enter("world\"");
    terminal.wait_for_text("OK revision 2");

    // Keys are completed from the server, which has one key with this prefix.
    wait_for_prompt(&terminal);
    terminal.type_text("get gre");
    terminal.press(&["Tab"]);
    complete_to(&terminal, "get greeting/1");
    terminal.press(&["Enter"]);
    terminal.wait_for_text("hello\nworld");

    // A transaction continues until it is committed.
    wait_for_prompt(&terminal);
    terminal.enter("txn");
    terminal.enter("if seat absent");
    terminal.enter("then put seat me");
    terminal.enter("commit");
    terminal.wait_for_text("SUCCESS, revision 3");

    // A terminal gets aligned columns.
    wait_for_prompt(&terminal);
    terminal.enter("scan");
    terminal.wait_for_text("KEY         VALUE\ngreeting/1  hello\\nworld\nseat        me");

    // Deleting all keys needs confirmation, and Ctrl-C declines.
    wait_for_prompt(&terminal);
    terminal.enter("delete --prefix ''");
    terminal.wait_for_text("Type yes to continue:");
    terminal.press(&["C-c"]);
    terminal.wait_for_text("no keys were deleted");
    wait_for_prompt(&terminal);
    terminal.enter("delete --prefix ''");
    terminal.until("the second confirmation prompt", |screen| {
        screen.matches("Type yes to continue:").count() == 2 && !is_at_prompt(screen)
    });
    terminal.enter("yes");
    terminal.wait_for_text("OK deleted 2");

    // Ctrl-C stops a watch and returns to the prompt.
    wait_for_prompt(&terminal);
    terminal.enter("watch --prefix '' --from 1");
    terminal.until("the last event", |screen| {
        let last = screen.lines().last().unwrap_or_default();
        last.split_whitespace().eq(["4", "delete", "seat"])
    });
    terminal.press(&["C-c"]);
    wait_for_prompt(&terminal);

    // Errors include a hint.
    terminal.enter("get nothing");
    terminal.wait_for_text("hint: `scan` lists all keys");

    // `top` shows all members live, and keeps a dead one in the table.
    wait_for_prompt(&terminal);
    terminal.enter("kill 1");
    terminal.wait_for_text("killed node1; 2 of 3 nodes are still running");
    // The client fails over to another node, which learns that node1 is no longer the leader.
    loop {
        let screen = wait_for_prompt(&terminal);
        let last = last_line(&screen);
        if !last.starts_with("node1") && !last.ends_with("of node1>") {
            break;
        }
        terminal.press(&["Enter"]);
    }
    terminal.enter("top");
    terminal.until("the members", |screen| {
        screen.contains("READ/S")
            && screen.contains("not reachable")
            && screen.contains("Press q to quit")
    });
    terminal.press(&["q"]);
    wait_for_prompt(&terminal);

    terminal.enter("exit");
    assert_eq!(terminal.wait_for_exit(), 0);
    dir.assert_empty();
}

#[test]
#[ignore = "needs tmux"]
fn signal_at_prompt_cleans_up() {
    let dir = DemoDir::empty();
    let terminal = demo(&dir);
    terminal.type_text("put half a com");
    let pid = Pid::from_raw(terminal.pid()).unwrap();
    kill_process(pid, Signal::TERM).expect("the signal should be delivered");
    assert_eq!(terminal.wait_for_exit(), 143);
    dir.assert_empty();
}

/// Returns whether a process is running. A zombie counts as exited.
fn is_running(pid: Pid) -> bool {
    let state = std::process::Command::new("ps")
        .args(["-o", "stat=", "-p", &pid.to_string()])
        .output()
        .unwrap();
    state.stdout.trim_ascii().first().is_some_and(|letter| *letter != b'Z')
}

#[test]
#[ignore = "needs tmux"]
fn closing_terminal_stops_demo() {
    let dir = DemoDir::empty();
    let terminal = Terminal::run(&[CONURE_DB, "demo", "--keep"], &[("TMPDIR", dir.path())]);
    wait_for_prompt(&terminal);
    let pid = Pid::from_raw(terminal.pid()).unwrap();
    drop(terminal);
    // The demo can no longer print where its data is, but must still exit.
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while is_running(pid) {
        assert!(Instant::now() < deadline, "the demo is still running after its terminal closed");
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
#[ignore = "needs tmux"]
fn prompt_is_coloured_unless_no_color_is_set() {
    let dir = DemoDir::empty();
    let demo = demo(&dir);
    let url = url_of(&demo, "node2");
    let shell = |variables: &[(&str, &str)]| {
        let terminal = Terminal::run(&[CONURESH, "--server", &url], variables);
        wait_for_prompt(&terminal);
        // A known command, an unknown option, a quoted word.
        terminal.type_text("put --nonsense \"k v\" ");
        terminal.wait_for_text("put --nonsense \"k v\"");
        terminal
    };
    let (green, red, yellow) = ("\x1b[32mput", "\x1b[31m--nonsense", "\x1b[33m\"k v\"");
    let colored = shell(&[]).colored_screen();
    for sequence in [green, red, yellow] {
        assert!(colored.contains(sequence), "{sequence:?}: {colored:?}");
    }
    let plain = shell(&[("NO_COLOR", "1")]).colored_screen();
    assert!(!plain.contains("\x1b[3"), "{plain:?}");
}

#[test]
#[ignore = "needs tmux"]
fn command_without_a_quorum_says_what_it_waits_for() {
    let dir = DemoDir::empty();
    let terminal = demo(&dir);
    terminal.enter("kill 2");
    terminal.wait_for_text("killed node2");
    wait_for_prompt(&terminal);
    terminal.enter("kill 3");
    terminal.wait_for_text("killed node3");
    terminal.until("a prompt without a leader", |screen| {
        terminal.press(&["Enter"]);
        is_disconnected(screen)
    });
    terminal.enter("get color");
    terminal.until("the cause", |screen| {
        screen.lines().any(|line| line.starts_with("waiting for") && line.contains("leader"))
    });
    terminal.press(&["C-c"]);
    terminal.until("the end of the wait", |screen| {
        screen.contains("error:") && is_disconnected(screen)
    });
}

#[test]
#[ignore = "needs tmux"]
fn undo_asks_and_does_not_replace_a_change_that_it_has_not_shown() {
    let dir = DemoDir::empty();
    let terminal = demo(&dir);
    let put = |value| {
        let url = url_of(&terminal, "node1");
        let status = std::process::Command::new(CONURESH)
            .args(["--server", &url, "put", "app/k", value])
            .output();
        assert!(status.unwrap().status.success());
    };
    let ask = |shown: &str| {
        wait_for_prompt(&terminal);
        terminal.enter("undo app/k");
        terminal
            .until("the question", |screen| screen.contains(shown) && screen.ends_with("[y/N]"));
    };
    put("blue");
    ask("did not exist at revision 1");
    terminal.enter("");
    terminal.wait_for_text("cancelled; app/k is unchanged");
    put("red");
    ask("goes back to revision 2");
    put("green");
    terminal.enter("y");
    terminal.wait_for_text("condition_failed");
    ask("goes back to revision 3");
    terminal.enter("y");
    terminal.wait_for_text("OK app/k restored");
    wait_for_prompt(&terminal);
    terminal.enter("get app");
    terminal.wait_for_text("did you mean `scan app/`?");
}

#[test]
#[ignore = "needs tmux"]
fn wait_for_a_lock_is_announced() {
    let dir = DemoDir::empty();
    let demo = demo(&dir);
    let url = url_of(&demo, "node1");
    demo.enter("lock seat sh -c 'echo held $((1+1)); read line'");
    demo.wait_for_text("held 2");
    let waiter = Terminal::run(&[CONURESH, "--server", &url, "lock", "seat", "true"], &[]);
    waiter.wait_for_text("waiting for the lock seat");
    demo.enter("done");
    assert_eq!(waiter.wait_for_exit(), 0);
}
