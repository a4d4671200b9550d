//! Configuration parsing: file, environment variables and flags.

use conure_base::config::{Cli, Config};

/// Splits the input at NUL bytes into a configuration file, environment variables and flags, the latter two one per
/// line.
pub fn decode(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    let mut parts = text.splitn(3, '\0');
    let file = parts.next().unwrap_or_default();
    let pairs = |part: Option<&str>| -> Vec<(String, String)> {
        let lines = part.unwrap_or_default().lines();
        let pair = |line: &str| {
            let (name, value) = line.split_once('=')?;
            Some((name.to_owned(), value.to_owned()))
        };
        lines.filter_map(pair).collect()
    };
    let environment = pairs(parts.next());
    let cli = Cli { set: pairs(parts.next()), ..Cli::default() };
    match Config::from_layers(Some(("settings.yml", file)), environment, &cli) {
        Err(errors) => assert!(!errors.to_string().is_empty(), "the error message is empty"),
        Ok(config) => {
            let printed = config.to_yaml();
            let reparsed = Config::from_layers(Some(("printed", &printed)), [], &Cli::default());
            let reparsed = reparsed.unwrap_or_else(|errors| panic!("{errors}, in\n{printed}"));
            // Ignore the secret, which is not printed, and the sources of the settings, which differ.
            let comparable = |config: Config| {
                let origins = Default::default();
                Config { cluster_secret: None, origins, ..config }.to_yaml()
            };
            assert_eq!(comparable(reparsed), comparable(config), "{printed}");
        }
    }
}
