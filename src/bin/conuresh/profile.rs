//! `--profile`: the defaults that the operator's folder of `conure-db init` supplies.

use conure_shell::shell::exit::Failure;
use conuredb::os::profile::{self, Profile};

use crate::Cli;
use crate::credentials::read_text;

/// Fills in the flags that were not given.
pub fn apply(cli: &mut Cli, has_servers: bool) -> Result<(), Failure> {
    let Some(dir) = &cli.profile else { return Ok(()) };
    let profile = Profile { dir: dir.clone() };
    if !profile.servers().exists() {
        return Err(Failure::Extra(format!(
            "the profile {} has no readable file `servers`; name the folder `operator` that `conure-db init` wrote",
            dir.display()
        )));
    }
    if !has_servers {
        cli.server = profile::parse_servers(&read_text(&profile.servers())?);
    }
    cli.ca.get_or_insert_with(|| profile.ca());
    if cli.cert.is_none() {
        let (certificate, key) = profile.identity();
        (cli.cert, cli.key) = (Some(certificate), Some(key));
    }
    Ok(())
}
