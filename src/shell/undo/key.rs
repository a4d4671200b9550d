//! `undo KEY`: reverses the last change of one key, or brings the key back to an earlier moment.
//!
//! The write is conditional on the state that was shown, so it never replaces a change that the user has not seen.
//!
//! The history of a KVS node has only the versions that reached it. Its first copy of a key looks like the key's creation, so
//! there an undo that deletes needs a confirmation.

use std::time::Duration;

use serde_json::json;

use super::precedes_first_write;
use crate::client::{ClientError, Item, Moment, PastEvent, ReadOptions, VersionKind};
use crate::shell::exit::Failure;
use crate::shell::import::unix_ms;
use crate::shell::lexer::quote;
use crate::shell::output::Output;
use crate::shell::progress::Progress;
use crate::shell::run::{Mode, Session};
use crate::shell::{editor, json, print};
use crate::types::{Condition, Revision};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UndoKeyOptions {
    pub key: Vec<u8>,
    /// `None` selects the state before the key's last change.
    pub moment: Option<Moment>,
    pub is_dry_run: bool,
    pub is_confirmed: bool,
}

/// The two states of a key. `None` means that it does not exist.
struct Reversal {
    current: Option<Item>,
    earlier: Option<Item>,
    /// The revision of `earlier`.
    revision: Revision,
}

impl Session {
    pub(in crate::shell) async fn undo_key(&self, options: &UndoKeyOptions) -> Result<(), Failure> {
        let (key, name) = (&options.key[..], quote(&options.key));
        let current = self.client.get_item(key, ReadOptions::default()).await?;
        let server = self.client.current_server();
        let is_eventual = self.is_eventual(key).await?;
        let (revision, earlier) = match &options.moment {
            Some(moment) => self.key_at(key, moment).await?,
            None => {
                let last_change = self.last_change(key, current.as_ref()).await?;
                self.key_at(key, &Moment::Revision(last_change - 1)).await?
            }
        };
        // Each KVS node counts its own revisions.
        if is_eventual && server != self.client.current_server() {
            return Err(Failure::Extra(format!("lost contact with {server}; repeat the undo")));
        }
        let reversal = Reversal { current, earlier, revision };
        if reversal.is_empty() {
            let text = format!("OK {name} is already as it was at revision {revision}\n");
            return self.print_result(|| text, || reversal.document(key));
        }
        reversal.check_expiry(&name)?;
        if self.output != Output::Json {
            self.write(reversal.describe(&name, self.is_terminal).as_bytes())?;
        }
        let doubt = if is_eventual {
            Some(
                "a KVS node knows only the versions that reached it; the node that took the write may know others",
            )
        } else {
            precedes_first_write(options.moment.as_ref(), revision)
                .then_some("nothing had been written at that time")
        };
        if !options.is_dry_run && !options.is_confirmed {
            self.confirm_reversal(&name, &reversal, doubt)?;
        } else if let Some(doubt) = doubt {
            self.note_doubt(doubt);
        }
        let effect = if reversal.earlier.is_some() { "restored" } else { "deleted" };
        let text = if options.is_dry_run {
            format!("dry run: {name} would be {effect}\n")
        } else {
            self.apply(key, &reversal).await?;
            format!("OK {name} {effect}\n")
        };
        self.print_result(|| text, || reversal.document(key))
    }

    /// Asks at the prompt. A script must not stop at a question, so it needs `--yes` for a doubtful delete.
    fn confirm_reversal(
        &self,
        name: &str,
        reversal: &Reversal,
        doubt: Option<&str>,
    ) -> Result<(), Failure> {
        let may_ask = self.mode == Mode::Interactive;
        match doubt {
            Some(doubt) if reversal.earlier.is_none() && !may_ask => {
                return Err(Failure::Extra(format!("{doubt}; to delete {name} anyway, add --yes")));
            }
            Some(doubt) => self.note_doubt(doubt),
            None => {}
        }
        if may_ask
            && !matches!(&*editor::prompt_line("Apply this? [y/N] ")?.to_lowercase(), "y" | "yes")
        {
            return Err(Failure::Extra(format!("cancelled; {name} is unchanged")));
        }
        Ok(())
    }

    fn note_doubt(&self, doubt: &str) {
        if self.output != Output::Json {
            print::note(&format!("note: {doubt}"));
        }
    }

    /// Returns whether the store is eventually consistent. Only such a store refuses `max_stale`. The status would tell too, but it
    /// needs a further permission.
    async fn is_eventual(&self, key: &[u8]) -> Result<bool, ClientError> {
        let read =
            ReadOptions { max_stale: Some(Duration::from_hours(1)), ..ReadOptions::default() };
        match self.client.history(key, read, 1).await {
            Err(error) if error.is_code("bad_parameter") => Ok(true),
            result => result.map(|_| false),
        }
    }

    /// Returns the revision that gave the key its current state.
    async fn last_change(&self, key: &[u8], current: Option<&Item>) -> Result<Revision, Failure> {
        if let Some(item) = current {
            return Ok(item.mod_revision.max(1));
        }
        let (history, name) =
            (self.client.history(key, ReadOptions::default(), 1).await?, quote(key));
        match history.items.first() {
            Some(version) if version.kind == VersionKind::Put => {
                Err(Failure::Extra(format!("{name} is changing or expiring; repeat the undo")))
            }
            Some(version) => Ok(version.revision),
            None if history.trimmed => Err(Failure::Extra(format!(
                "{name} does not exist, and has not changed since revision {}, where the history begins; to find it in the \
                 continuous backup, add --at TIME or --revision N",
                history.oldest_revision
            ))),
            None => Err(self.missing_key(key, ReadOptions::default(), "undo --prefix").await),
        }
    }

    /// Reads a key at a moment, and returns that moment's revision too.
    async fn key_at(
        &self,
        key: &[u8],
        moment: &Moment,
    ) -> Result<(Revision, Option<Item>), ClientError> {
        // Unlike the backup's route, a read of the history needs only the permission for this key.
        if let Moment::Revision(revision) = *moment {
            let read = ReadOptions { revision: Some(revision), ..ReadOptions::default() };
            match self.client.get_item(key, read).await {
                Err(error) if error.is_code("revision_trimmed") => {}
                result => return Ok((revision, result?)),
            }
        }
        let progress = Progress::new("reading the backup", Some(0));
        let (mut past, mut found) = (self.client.past_key(key, moment).await?, None);
        loop {
            match past.next().await? {
                PastEvent::Progress { bytes, total_bytes } => {
                    progress.set_with_total(bytes, total_bytes)
                }
                PastEvent::Item(item) if item.key == key => found = Some(item),
                PastEvent::End { revision } => return Ok((revision, found)),
                _ => {}
            }
        }
    }

    async fn apply(&self, key: &[u8], reversal: &Reversal) -> Result<(), ClientError> {
        let client = &self.client;
        let condition = match &reversal.current {
            Some(current) => Condition::ModRevision(current.mod_revision),
            None => Condition::Absent,
        };
        let Some(earlier) = &reversal.earlier else {
            return client.delete(key, condition).await.map(drop);
        };
        let value = earlier.value.clone().unwrap_or_default();
        let written = match (earlier.lease, time_left(earlier)) {
            (Some(lease), _) => client.put_with_lease(key, value, lease, condition).await,
            (None, Some(ttl)) => {
                client.put_with_ttl(key, value, ttl.max(Duration::from_millis(1)), condition).await
            }
            (None, None) => client.put(key, value, condition).await,
        };
        written.map(drop)
    }
}

impl Reversal {
    fn is_empty(&self) -> bool {
        let state = |item: &Item| (item.value.clone(), item.expires_at_ms, item.lease);
        self.current.as_ref().map(state) == self.earlier.as_ref().map(state)
    }

    fn check_expiry(&self, name: &str) -> Result<(), Failure> {
        if self.earlier.as_ref().and_then(time_left) != Some(Duration::ZERO) {
            return Ok(());
        }
        Err(Failure::Extra(format!(
            "the earlier value of {name} has expired; to store it again, read it with `get {name} --revision {}`",
            self.revision
        )))
    }

    /// Formats the change that the undo makes, like `diff`.
    fn describe(&self, name: &str, is_terminal: bool) -> String {
        let mut text = match &self.earlier {
            Some(_) => format!("{name} goes back to revision {}:\n", self.revision),
            None => format!("{name} did not exist at revision {}:\n", self.revision),
        };
        for (sign, item) in [('-', &self.current), ('+', &self.earlier)] {
            let Some(item) = item else { continue };
            text += &format!(
                "{sign}{}",
                print::item(item, print::LineStyle { is_terminal, with_meta: false })
            );
            if let Some(lease) = item.lease {
                text += &format!("{sign}(expires with lease {lease})\n");
            } else if let Some(left) = time_left(item) {
                let left = humantime::format_duration(Duration::from_secs(left.as_secs()));
                text += &format!("{sign}(expires in {left})\n");
            }
        }
        text
    }

    fn document(&self, key: &[u8]) -> serde_json::Value {
        let mut document = json::change(key, self.current.as_ref(), self.earlier.as_ref());
        let has_effect = !self.is_empty();
        document["restored"] = json!(u64::from(has_effect && self.earlier.is_some()));
        document["deleted"] = json!(u64::from(has_effect && self.earlier.is_none()));
        document["skipped"] = json!(u64::from(!has_effect));
        document["revision"] = json!(self.revision);
        document
    }
}

/// Returns the remaining TTL of a record that has its own.
pub(super) fn time_left(item: &Item) -> Option<Duration> {
    item.expires_at_ms.map(|ms| Duration::from_millis(ms.saturating_sub(unix_ms())))
}
