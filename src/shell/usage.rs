//! `du`: the size of a prefix and of its folders.

use std::cmp::Reverse;

use indicatif::{HumanBytes, HumanCount};
use serde_json::json;

use super::exit::Failure;
use super::lexer::escape;
use super::output::Output;
use super::print;
use super::progress::Progress;
use super::run::Session;
use crate::client::{PrefixUsage, Scan};

impl Session {
    /// Prints the `limit` largest folders, and the total.
    pub(super) async fn usage(
        &self,
        mut scan: Scan,
        delimiter: &[u8],
        limit: usize,
    ) -> Result<(), Failure> {
        let delimiter = (!delimiter.is_empty()).then_some(delimiter);
        let mut page = self.client.usage(&scan, delimiter).await?;
        let total = PrefixUsage::new(scan.prefix.clone(), page.count, page.bytes);
        let progress = Progress::of_keys("du", Some(total.count));
        let (mut folders, mut folder_count) = (Vec::new(), 0);
        loop {
            folder_count += page.common_prefixes.len();
            folders.append(&mut page.common_prefixes);
            if folders.len() > limit || page.next.is_none() {
                folders.sort_by_key(|folder| Reverse(folder.bytes));
                folders.truncate(limit);
            }
            let Some(next) = page.next else { break };
            scan.cursor = Some(next);
            page = self.client.usage(&scan, delimiter).await?;
            progress.set(total.count.saturating_sub(page.count));
        }
        drop(progress);
        match self.output {
            Output::Json => {
                let mut document = json!(total);
                (document["common_prefixes"], document["revision"]) =
                    (json!(folders), json!(page.revision));
                self.write_lines([document])?;
            }
            Output::Plain => {
                let line = |it: &PrefixUsage| {
                    format!("{}\t{}\t{}\n", it.bytes, it.count, escape(&it.prefix))
                };
                self.write(
                    folders.iter().chain([&total]).map(line).collect::<String>().as_bytes(),
                )?;
            }
            Output::Table => self.write_table(
                &["      SIZE", "SHARE", "       KEYS", "PREFIX"],
                &rows(&folders, &total),
                true,
            )?,
        }
        if total.count == 0 {
            print::note_wildcard(&scan.prefix);
        } else if folder_count > limit {
            print::note(&format!(
                "showing the largest {limit} of {folder_count} folders; use `--limit all` to list the rest"
            ));
        }
        Ok(())
    }
}

/// Returns the rows of the table, with the numbers aligned on the right.
fn rows(folders: &[PrefixUsage], total: &PrefixUsage) -> Vec<Vec<String>> {
    let row = |count: u64, bytes: u64, name: &str| {
        vec![
            format!("{:>10}", HumanBytes(bytes).to_string()),
            format!("{:>4.0}%", 100.0 * bytes as f64 / total.bytes.max(1) as f64),
            format!("{:>11}", HumanCount(count).to_string()),
            name.to_owned(),
        ]
    };
    let mut rows: Vec<_> =
        folders.iter().map(|it| row(it.count, it.bytes, &escape(&it.prefix))).collect();
    let other_keys = total.count.saturating_sub(folders.iter().map(|it| it.count).sum());
    if other_keys > 0 && !folders.is_empty() {
        let other_bytes = total.bytes.saturating_sub(folders.iter().map(|it| it.bytes).sum());
        rows.push(row(other_keys, other_bytes, "(other keys)"));
    }
    rows.push(row(total.count, total.bytes, "(total)"));
    rows
}
