//! The output of `help`, generated from the command table.

use std::fmt::Write;

use super::spec::Spec;

/// The names of the built-in commands, by task.
const GROUPS: &[(&str, &[&str])] = &[
    ("Read", &["get", "scan", "watch", "history", "diff", "ttl", "du"]),
    ("Write", &["put", "delete", "add", "touch", "copy", "rename", "cas", "txn"]),
    ("Coordinate", &["lease", "lock", "elect"]),
    ("Move data", &["import", "export", "backup", "undo"]),
    ("Monitor", &["status", "doctor", "health", "top", "members"]),
    ("Operate", &["join", "remove", "transfer", "spare", "compact", "log-level", "standalone"]),
    ("Control access", &["login", "logout", "whoami", "user", "role", "token", "quota", "team"]),
    ("Use the shell", &["help", "exit"]),
];

/// Returns the names of the built-in commands, with one line for each task.
pub fn command_index() -> String {
    let mut text = String::new();
    for (task, names) in GROUPS {
        push_entry(&mut text, task, &names.join(", "));
    }
    text
}

/// Returns the commands by task, each with a summary. `help COMMAND` describes one in full.
pub(crate) fn overview(commands: impl Iterator<Item = &'static Spec>) -> String {
    let mut remaining = Vec::from_iter(commands);
    let mut text = String::new();
    for (task, names) in GROUPS {
        let specs = names.iter().filter_map(|name| {
            Some(remaining.remove(remaining.iter().position(|spec| spec.name == *name)?))
        });
        push_group(&mut text, task, specs);
    }
    if !remaining.is_empty() {
        push_group(&mut text, "Only in this shell", remaining.into_iter());
    }
    text.push_str(
        "Every command accepts `-o json`, `-o table` or `-o plain` as its output format.\n\
         Quote words as in a shell: \"two words\", 'literal', escapes \\n \\t \\\\ \\xNN.\n\
         Run `help COMMAND` for details and examples.\n",
    );
    text
}

fn push_group(text: &mut String, heading: &str, specs: impl Iterator<Item = &'static Spec>) {
    text.extend([heading, ":\n"]);
    specs.for_each(|spec| push_entry(text, spec.name, summary(spec.about)));
    text.push('\n');
}

/// Returns the text up to the first colon or semicolon that is not between backticks.
fn summary(about: &str) -> &str {
    let mut is_code = false;
    let end = about.find(|character: char| {
        is_code ^= character == '`';
        !is_code && matches!(character, ';' | ':')
    });
    &about[..end.unwrap_or(about.len())]
}

/// Describes one command: usage, options and examples.
pub(crate) fn describe(spec: &Spec) -> String {
    let mut text = String::new();
    wrap(&mut text, "", spec.about);
    text.push('\n');
    wrap(&mut text, "Usage: ", spec.usage);
    if !spec.aliases.is_empty() {
        text.push_str(&format!("Aliases: {}\n", spec.aliases.join(", ")));
    }
    if !spec.options.is_empty() {
        text.push_str("\nOptions:\n");
    }
    for option in spec.options {
        let name = [option.name, option.value.unwrap_or_default()].join(" ");
        push_entry(&mut text, &name, option.about);
    }
    text.push_str("\nExamples:\n");
    for example in spec.examples {
        text.push_str(&format!("  {example}\n"));
    }
    text
}

fn push_entry(text: &mut String, name: &str, about: &str) {
    wrap(text, &format!("  {name:<16}  "), about);
}

/// The terminal width that help must fit.
const COLUMNS: usize = 80;

/// Appends `prefix` followed by `words`, wrapped at word boundaries with a hanging indent.
fn wrap(text: &mut String, prefix: &str, words: &str) {
    let mut line = prefix.to_owned();
    let mut is_empty = true;
    for word in words.split(' ') {
        if !is_empty && line.len() + 1 + word.len() > COLUMNS {
            writeln!(text, "{line}").expect("writing to a String cannot fail");
            (line, is_empty) = (" ".repeat(prefix.len()), true);
        }
        if !is_empty {
            line.push(' ');
        }
        line.push_str(word);
        is_empty = false;
    }
    writeln!(text, "{line}").expect("writing to a String cannot fail");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shell::command_table::COMMANDS;

    #[test]
    fn every_command_is_in_one_group() {
        let mut grouped =
            Vec::from_iter(GROUPS.iter().flat_map(|(_, names)| names.iter().copied()));
        let mut all = Vec::from_iter(COMMANDS.iter().map(|spec| spec.name));
        grouped.sort_unstable();
        all.sort_unstable();
        assert_eq!(grouped, all);
    }

    #[test]
    fn help_fits_80_columns() {
        let mut all = overview(COMMANDS.iter());
        for spec in COMMANDS {
            // Examples are exempt: they must be typed as shown, so they are not wrapped.
            all.extend(describe(spec).split("\nExamples:").next());
        }
        for line in all.lines() {
            assert!(line.chars().count() <= COLUMNS, "{line}");
        }
    }
}
