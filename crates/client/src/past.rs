//! The keys of an earlier state, from the history or the continuous backup.

use reqwest::header::HeaderName;
use serde::Deserialize;

use super::Client;
use super::backup::next_chunk;
use super::call::Call;
use super::error::{Applied, ClientError, Problem};
use super::kv::{Scan, Target, range_target};
use super::lines::{LineReader, MAX_ESCAPED_BYTES};
use crate::api::item::{Item, LAST_PAGE_HEADER, Page};
use crate::types::Revision;

/// The largest value that a server can be configured to accept, with its key.
const MAX_ITEM_BYTES: usize = 65 << 20;

/// An earlier state of the store.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Moment {
    /// The state at a revision.
    Revision(Revision),
    /// The state at a time: RFC 3339 with a zone, or an age such as `5m ago`.
    At(String),
}

impl Moment {
    /// Returns the same moment for a request that is sent `delay` later: an age has then grown.
    #[doc(hidden)]
    #[must_use]
    pub fn seen_after(&self, delay: std::time::Duration) -> Moment {
        let Moment::At(time) = self else { return self.clone() };
        match time.rsplit_once("ago") {
            Some((age, rest)) if age.trim_end().ends_with(char::is_alphabetic) => {
                Moment::At(format!("{age} {}ms ago{rest}", delay.as_millis()))
            }
            _ => self.clone(),
        }
    }
}

/// A step of [`PastKeys`].
#[derive(Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum PastEvent {
    /// The server is restoring the state.
    Progress {
        /// The bytes that it has downloaded.
        bytes: u64,
        /// The bytes that it needs.
        total_bytes: u64,
    },
    /// The next key, in ascending order.
    #[serde(skip)]
    Item(Item),
    /// All keys have been returned.
    End {
        /// The revision of the state.
        revision: Revision,
    },
}

/// A download in progress, returned by [`Client::past_keys`].
pub struct PastKeys {
    server: String,
    response: reqwest::Response,
    lines: LineReader,
}

impl Client {
    /// Starts reading the keys with a prefix as they were at an earlier moment.
    ///
    /// # Errors
    ///
    /// Refused with `forbidden` if the moment is only in the backup and the user lacks the `backup` permission, and with
    /// `refused` if neither the history nor the backup has it.
    /// Also fails with the [common errors](ClientError#common-errors).
    pub async fn past_keys(&self, prefix: &[u8], moment: &Moment) -> Result<PastKeys, ClientError> {
        self.open_past("prefix", prefix, moment).await
    }

    /// Like [`Client::past_keys`] for one key, so that writes to other keys do not make a time ambiguous.
    ///
    /// # Errors
    ///
    /// The same as for [`Client::past_keys`].
    pub async fn past_key(&self, key: &[u8], moment: &Moment) -> Result<PastKeys, ClientError> {
        self.open_past("key", key, moment).await
    }

    /// Returns the revision at which the keys of `scan` were as at `time`: RFC 3339 with a zone, or an age such as `5m ago`.
    ///
    /// # Errors
    ///
    /// Refused with `revision_trimmed` if the history does not reach back that far, and with `refused` if it has no exact times
    /// there. Also fails with the [common errors](ClientError#common-errors).
    pub async fn revision_at(&self, time: &str, scan: &Scan) -> Result<Revision, ClientError> {
        let first_key = Scan { limit: Some(1), keys_only: true, ..scan.clone() };
        let call = Call::get(range_target(&first_key).param("at", time.as_bytes()));
        let call = call.header(HeaderName::from_static(LAST_PAGE_HEADER), "true");
        Ok(self.call(&call).await?.json::<Page>()?.revision)
    }

    async fn open_past(
        &self,
        selector: &str,
        keys: &[u8],
        moment: &Moment,
    ) -> Result<PastKeys, ClientError> {
        let started = tokio::time::Instant::now();
        let call = || {
            let target = Target::at("/backups/keys").param(selector, keys);
            Call::get(match moment.seen_after(started.elapsed()) {
                Moment::Revision(revision) => {
                    target.param("revision", revision.to_string().as_bytes())
                }
                Moment::At(time) => target.param("at", time.as_bytes()),
            })
        };
        let attempt = |server: String, deadline| async move {
            let response = self.open_response(&server, &call(), deadline).await?;
            Ok(PastKeys {
                server,
                response,
                lines: LineReader::new(MAX_ITEM_BYTES * MAX_ESCAPED_BYTES),
            })
        };
        self.call_with_retries(&call(), attempt).await
    }
}

impl PastKeys {
    /// Returns the next event. [`PastEvent::End`] is the last.
    ///
    /// # Errors
    ///
    /// Fails if the restore fails or the connection breaks. The download cannot be resumed.
    pub async fn next(&mut self) -> Result<PastEvent, ClientError> {
        #[derive(Deserialize)]
        struct Failed {
            error: Problem,
        }
        let (server, applied) = (&self.server, Applied::No);
        let invalid = |what: &str| ClientError::BadReply {
            server: server.clone(),
            what: what.into(),
            applied,
        };
        let line = loop {
            if let Some(line) = self.lines.next_line().map_err(|_| invalid("a line is too long"))? {
                break line;
            }
            let chunk = next_chunk(server, &mut self.response).await?;
            self.lines.push(&chunk.ok_or_else(|| invalid("the list of keys is incomplete"))?);
        };
        let event = if line.starts_with(b"{\"key") {
            serde_json::from_slice(&line).map(PastEvent::Item)
        } else if let Ok(Failed { error }) = serde_json::from_slice(&line) {
            return Err(ClientError::Refused {
                problem: Box::new(Problem { server: server.clone(), ..error }),
                applied,
            });
        } else {
            serde_json::from_slice(&line)
        };
        event.map_err(|error| invalid(&error.to_string()))
    }
}
