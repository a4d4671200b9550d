//! Describes the shell's commands to `clap`, only to generate completions and man pages. `clap` does not parse them.

use clap::{Arg, ArgAction, Command, CommandFactory};
use conure_shell::shell::{COMMANDS, Opt, Spec};

use super::Cli;

/// Returns the `clap` description of the binary, including all shell commands.
pub fn full_command() -> Command {
    let program = Cli::command().mut_arg("command", |arg| arg.hide(true));
    let program =
        program.mut_arg("output", |arg| arg.global(true)).after_help(super::shell::exit::CODES);
    let program = program.subcommand_help_heading("Commands").subcommand_value_name("COMMAND");
    program.subcommands(COMMANDS.iter().map(command))
}

fn command(spec: &'static Spec) -> Command {
    let examples: String = spec.examples.iter().map(|example| format!("  {example}\n")).collect();
    let arguments = Arg::new("arguments").num_args(0..).hide(true);
    Command::new(spec.name)
        .about(spec.about)
        .visible_aliases(spec.aliases)
        .override_usage(format!("conuresh {}", spec.usage))
        .after_help(format!("Examples:\n{examples}"))
        .args(spec.options.iter().map(option))
        .arg(arguments)
}

fn option(option: &'static Opt) -> Arg {
    let name = option.name.trim_start_matches('-');
    let arg = Arg::new(name).long(name).help(option.about);
    match option.value {
        Some(value) => arg.value_name(value),
        None => arg.action(ArgAction::SetTrue),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_and_option_is_described() {
        let program = full_command();
        program.clone().debug_assert();
        for spec in COMMANDS {
            let command = program.find_subcommand(spec.name).expect(spec.name);
            assert_eq!(command.get_arguments().count(), spec.options.len() + 1, "{}", spec.name);
        }
    }
}
