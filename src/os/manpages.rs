//! Shell completions and man pages, generated from a binary's command-line definition.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Command};
use clap_complete::Shell;

/// Print a shell completion script
#[derive(Args, Debug)]
pub struct Completions {
    /// Shell to generate the script for
    shell: Shell,
}

/// Print the man page, or write all man pages to a directory
#[derive(Args, Debug)]
pub struct Man {
    /// Directory to write the man pages of the binary and its commands to
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
}

impl Completions {
    /// Writes the completion script to standard output.
    pub fn run(&self, mut command: Command) -> ExitCode {
        let name = command.get_name().to_owned();
        let mut script = Vec::new();
        clap_complete::generate(self.shell, &mut command, &name, &mut script);
        exit_code(&name, io::stdout().write_all(&script))
    }
}

impl Man {
    pub fn run(&self, command: Command) -> ExitCode {
        let name = command.get_name().to_owned();
        exit_code(
            &name,
            match &self.out {
                Some(directory) => write_all_pages(command, directory),
                None => print_page(command),
            },
        )
    }
}

fn print_page(command: Command) -> io::Result<()> {
    let mut page = Vec::new();
    clap_mangen::Man::new(command).render(&mut page)?;
    io::stdout().write_all(&page)
}

fn write_all_pages(command: Command, directory: &Path) -> io::Result<()> {
    let explain = |error: io::Error| {
        io::Error::new(error.kind(), format!("{}: {error}", directory.display()))
    };
    std::fs::create_dir_all(directory).map_err(explain)?;
    clap_mangen::generate_to(command, directory).map_err(explain)
}

fn exit_code(name: &str, written: io::Result<()>) -> ExitCode {
    match written {
        Ok(()) => ExitCode::SUCCESS,
        // The reader, such as `head`, closed the pipe early.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{name}: cannot write the output: {error}");
            ExitCode::FAILURE
        }
    }
}
