//! The descendants of this process. As a subreaper it becomes the parent of their orphans.

use std::io;

use rustix::process::{Pid, Signal, getpid, set_child_subreaper, set_parent_process_death_signal};

use crate::platform::process_table::{Process, live_descendants};

/// Keeps orphans among the [`descendants`], and requests a signal for when the parent of this process dies.
pub fn adopt_descendants(on_parent_death: Signal) -> io::Result<()> {
    set_child_subreaper(Some(getpid()))?;
    Ok(set_parent_process_death_signal(Some(on_parent_death))?)
}

/// Returns the live descendants of this process that are in its session.
pub fn descendants() -> Vec<Pid> {
    live_descendants(&processes(), Vec::new())
}

fn processes() -> Vec<Process> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let stats = entries.filter_map(|entry| std::fs::read(entry.path().join("stat")).ok());
    stats.filter_map(|stat| parse_stat(&String::from_utf8_lossy(&stat))).collect()
}

/// Parses `/proc/PID/stat`: PID, name in parentheses, state, parent, process group, session.
fn parse_stat(stat: &str) -> Option<Process> {
    let (before_state, after_name) = stat.rsplit_once(')')?;
    let mut fields = after_name.split_whitespace();
    let state = fields.next()?;
    let mut number = || fields.next()?.parse().ok();
    let (parent, _group, session) = (number()?, number()?, number()?);
    let pid = before_state.split_whitespace().next()?.parse().ok()?;
    Some(Process { pid, parent, session, is_dead: matches!(state, "Z" | "X") })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proc_stat_parses_names_with_parentheses() {
        let process =
            |pid, parent, session, is_dead| Some(Process { pid, parent, session, is_dead });
        assert_eq!(parse_stat("12 (sh) S 7 12 5 0 -1"), process(12, 7, 5, false));
        assert_eq!(parse_stat("13 (a) Z (b) Z 12 12 5 0 -1"), process(13, 12, 5, true));
        assert_eq!(parse_stat("13 (cut"), None);
    }
}
