//! The output of `help`, generated from the command table.

use std::fmt::Write;

use super::spec::Spec;

/// Returns a short list of the commands. `help COMMAND` describes one in full.
pub fn overview(commands: impl Iterator<Item = &'static Spec>) -> String {
    let mut text = String::from("Commands:\n");
    for spec in commands {
        push_entry(&mut text, spec.name, summary(spec.about));
    }
    text.push_str(
        "\nEvery command accepts `-o json`, `-o table` or `-o plain` as its output format.\n\
         Quote words as in a shell: \"two words\", 'literal', escapes \\n \\t \\\\ \\xNN.\n\
         Run `help COMMAND` for details and examples.\n",
    );
    text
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
pub fn describe(spec: &Spec) -> String {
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
