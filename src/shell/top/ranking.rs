//! `top --by`: the users, clients, prefixes or keys that cause the most load.

use std::time::Duration;

use bytesize::ByteSize;
use serde_json::json;

use crate::api::top::{Top, TopEntry};
use crate::client::ClientError;
use crate::shell::command::Ranking;
use crate::shell::exit::Failure;
use crate::shell::output::Output;
use crate::shell::run::Session;
use crate::shell::{columns, print};

const MAX_ROWS: usize = 20;

const NO_SAMPLES: &str = "this server does not rank its load; `top --by` needs the HTTP API or a client \
    port of etcd's API";

const NO_ADMIN: &str =
    "`top --by` needs an admin: set CONURE_USER and CONURE_PASSWORD, or use a client certificate";

impl Session {
    pub(in crate::shell) async fn top_by(&self, ranking: Ranking) -> Result<(), Failure> {
        let sample = async || {
            let mut top = self.client.top(ranking.by, ranking.interval).await.map_err(explain)?;
            if top.included.is_empty() {
                return Err(Failure::Extra(Vec::from_iter(warnings(&top)).join("\n")));
            }
            ranking.sort.sort(&mut top.entries);
            top.entries.truncate(MAX_ROWS);
            Ok(top)
        };
        if !ranking.once {
            let render = async || sample().await.map(|top| describe(&top));
            let placeholder = format!("Sampling for {:?}…", ranking.interval);
            return self.show_live(ranking.interval, &placeholder, render).await;
        }
        let top = sample().await?;
        let text = || if self.output == Output::Table { describe(&top) } else { table(&top) };
        self.print_result(text, || json!(top))?;
        if self.output == Output::Plain {
            warnings(&top).for_each(|warning| print::note(&warning));
        }
        Ok(())
    }
}

/// Replaces the refusals of the bare-key API and of the etcd port, which are plain text.
fn explain(error: ClientError) -> Failure {
    match error.problem().map(|problem| (problem.status, &*problem.code)) {
        Some((404, _)) => Failure::Extra(NO_SAMPLES.to_owned()),
        Some((401 | 403, "")) => Failure::Extra(format!("{error}; {NO_ADMIN}")),
        _ => error.into(),
    }
}

fn describe(top: &Top) -> String {
    let table = if top.entries.is_empty() { "No requests.\n".to_owned() } else { table(top) };
    warnings(top).fold(table, |text, warning| text + &warning + "\n")
}

fn table(top: &Top) -> String {
    let seconds = Duration::from_millis(top.duration_ms.max(1)).as_secs_f64();
    let cells = |entry: &TopEntry| {
        vec![
            format!("{:.1}", entry.requests as f64 / seconds),
            ByteSize((entry.bytes as f64 / seconds) as u64).to_string(),
            format!("{:.1?}", Duration::from_micros((entry.time_us as f64 / seconds) as u64)),
            print::sanitize(&entry.name),
        ]
    };
    let headings = ["REQUESTS/S", "BYTES/S", "TIME/S", &top.by.name().to_uppercase()];
    columns::table(&headings, &Vec::from_iter(top.entries.iter().map(cells)))
}

fn warnings(top: &Top) -> impl Iterator<Item = String> {
    top.missing
        .iter()
        .map(|it| print::sanitize(&format!("{} is not included: {}", it.id, it.reason)))
}
