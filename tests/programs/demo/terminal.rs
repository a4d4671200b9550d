//! Runs a program in a real terminal: tmux, without the user's configuration.

use std::process::{Command, Output};
use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::programs::demo::WAIT_TIMEOUT;

const COLUMNS: &str = "150";
const LINES: &str = "45";

/// A shell script that runs its arguments as a program and records the program's PID. Afterwards it prints
/// `MODES_NOT_RESTORED` (passed as `$WARNING`) if that applies, and the exit status, which tmux does not always learn.
/// Only the program reacts to Ctrl-C: the shell that wraps it survives.
const WRAPPER_SCRIPT: &str = "trap : INT; sh -c 'echo $$ >\"$HOME/pid\"; exec \"$@\"' sh \"$@\"; code=$?; \
                      case $(stty -a) in *-icrnl*|*-icanon*|*' -echo '*) stty sane; echo \"$WARNING\";; esac; \
                      echo \"ended with $code\"; exec cat";

/// The message printed if the program does not restore the terminal modes.
const MODES_NOT_RESTORED: &str = "the terminal modes were not restored";

/// The interval at which the screen is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The timeout for one attempt of an action that is retried.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

/// A terminal that runs one program. Dropping it closes the terminal, which sends SIGHUP to the program.
pub struct Terminal {
    home: TempDir,
}

impl Terminal {
    /// Opens a terminal and runs `program` with `variables` added to its environment.
    pub fn run(program: &[&str], variables: &[(&str, &str)]) -> Terminal {
        let terminal = Terminal { home: tempfile::tempdir().unwrap() };
        let home = format!("HOME={}", terminal.home.path().display());
        let modes_message = format!("WARNING={MODES_NOT_RESTORED}");
        let mut arguments = vec!["new-session", "-d", "-x", COLUMNS, "-y", LINES];
        arguments.extend(["-e", &home, "-e", &modes_message]);
        let variables: Vec<String> =
            variables.iter().map(|(name, value)| format!("{name}={value}")).collect();
        for variable in &variables {
            arguments.extend(["-e", variable]);
        }
        arguments.extend(["sh", "-c", WRAPPER_SCRIPT, "sh"]);
        arguments.extend(program);
        let output = terminal.tmux(&arguments);
        assert!(output.status.success(), "tmux: {}", String::from_utf8_lossy(&output.stderr));
        terminal
    }

    fn tmux(&self, arguments: &[&str]) -> Output {
        let mut tmux = Command::new("tmux");
        tmux.args(["-u", "-f", "/dev/null", "-S"]).arg(self.home.path().join("socket"));
        tmux.env_remove("TMUX")
            .env_remove("NO_COLOR")
            .env("TERM", "xterm-256color")
            .args(arguments);
        tmux.output().unwrap_or_else(|error| panic!("this test needs tmux: {error}"))
    }

    /// Types `text` literally.
    pub fn type_text(&self, text: &str) {
        self.tmux(&["send-keys", "-l", text]);
    }

    /// Presses keys by their tmux names, such as `Enter`, `Tab` or `C-c`.
    pub fn press(&self, keys: &[&str]) {
        self.tmux(&[&["send-keys"], keys].concat());
    }

    /// Types a line and presses Enter.
    pub fn enter(&self, line: &str) {
        self.type_text(line);
        self.press(&["Enter"]);
    }

    /// Returns the screen contents, including the scrollback.
    pub fn screen(&self) -> String {
        let captured = self.tmux(&["capture-pane", "-p", "-J", "-S", "-500"]).stdout;
        // Cells that the line editor has erased are captured as spaces.
        let screen = String::from_utf8_lossy(&captured);
        Vec::from_iter(screen.trim_end().lines().map(str::trim_end)).join("\n")
    }

    /// Returns the screen contents with their colour escape sequences.
    pub fn colored_screen(&self) -> String {
        String::from_utf8_lossy(&self.tmux(&["capture-pane", "-p", "-e"]).stdout).into_owned()
    }

    /// Waits until the screen satisfies `condition`.
    pub fn until(&self, what: &str, condition: impl Fn(&str) -> bool) -> String {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            let screen = self.screen();
            if condition(&screen) {
                return screen;
            }
            assert!(Instant::now() < deadline, "timed out waiting for {what} on\n{screen}\n");
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Returns whether `text` appears on the screen within `ATTEMPT_TIMEOUT`. For actions that may need a retry.
    pub fn shows_soon(&self, text: &str) -> bool {
        let deadline = Instant::now() + ATTEMPT_TIMEOUT;
        loop {
            if self.screen().contains(text) {
                return true;
            }
            if Instant::now() > deadline {
                return false;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Waits until `text` is on the screen.
    pub fn wait_for_text(&self, text: &str) -> String {
        self.until(text, |screen| screen.contains(text))
    }

    /// Returns the PID of the program.
    pub fn pid(&self) -> i32 {
        let text = std::fs::read_to_string(self.home.path().join("pid")).unwrap();
        text.trim().parse().unwrap()
    }

    /// Waits for the program to exit and returns its exit status.
    pub fn wait_for_exit(&self) -> i32 {
        let exit_status = |screen: &str| -> Option<i32> {
            screen.lines().last()?.rsplit_once("ended with ")?.1.trim().parse().ok()
        };
        let screen = self.until("the program to exit", |screen| exit_status(screen).is_some());
        assert!(!screen.contains(MODES_NOT_RESTORED), "{screen}");
        exit_status(&screen).unwrap()
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        self.tmux(&["kill-server"]);
    }
}
