//! A range as one stream of records, however many: in flat memory, at one revision, over broken connections.
//!
//! The server sends a record a line and walks on as they are taken. When the connection breaks, the stream goes on
//! behind the last record, at the same or at another server, at the revision that it began with. That revision must
//! still be kept then: a stream of a busy store that breaks late may end with `revision_trimmed`.
//! [`Client::items`](super::Client::items) walks in pages, which ask for no long connection.

use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use reqwest::header::ACCEPT;
use serde::Deserialize;
use tokio::time::{Instant, timeout};

use super::Client;
use super::call::Call;
use super::error::{Applied, ClientError, Problem};
use super::kv::{Scan, range_target};
use super::lines::{LineReader, LineTooLong};
use crate::api::item::Item;
use crate::types::Revision;

/// A server that says nothing for so long while a stream waits for it is given up.
const LONGEST_SILENCE: Duration = Duration::from_secs(30);

/// Records of a range; see [`Client::stream`].
pub struct Records {
    client: Client,
    /// What is left of it.
    scan: Scan,
    /// The last line, as long as `scan` still has its key.
    unpassed: Option<Bytes>,
    connection: Option<Connection>,
    /// Connections in a row that brought nothing, and since when.
    barren: u32,
    since: Instant,
    is_over: bool,
}

struct Connection {
    server: String,
    response: reqwest::Response,
    lines: LineReader,
    /// When it last brought something.
    heard: Instant,
}

impl Connection {
    fn bad(&self, what: impl Into<String>) -> ClientError {
        let (server, what) = (self.server.clone(), what.into());
        ClientError::BadReply { server, what, applied: Applied::No }
    }
}

/// How a line begins that tells of an error, and is no record.
const ERROR: &[u8] = b"{\"error\"";

#[derive(Deserialize)]
struct Failed {
    error: Problem,
}

impl Client {
    /// Streams the records of a range. `scan.limit` is that of all of them, and there is no cursor.
    pub fn stream(&self, scan: Scan) -> Records {
        let scan = Scan { cursor: None, ..scan };
        let (client, connection, since) = (self.clone(), None, Instant::now());
        Records { client, scan, unpassed: None, connection, barren: 0, since, is_over: false }
    }
}

impl Records {
    /// The next record; `None` at the end of the range, and after an error.
    pub async fn next(&mut self) -> Result<Option<Item>, ClientError> {
        self.next_line().await?;
        self.item_of_line()
    }

    /// The next record as the server spelt it: JSON without the end of the line. Whoever passes it on need not parse it.
    pub async fn next_line(&mut self) -> Result<Option<Bytes>, ClientError> {
        let found = match self.is_over || self.scan.limit == Some(0) {
            true => Ok(None),
            false => self.find().await,
        };
        self.unpassed = found.as_ref().ok().cloned().flatten();
        self.is_over = self.unpassed.is_none();
        if !self.is_over {
            self.barren = 0;
            self.scan.limit = self.scan.limit.map(|limit| limit - 1);
        }
        found
    }

    /// Parses the line that [`Records::next_line`] gave last, once.
    pub fn item_of_line(&mut self) -> Result<Option<Item>, ClientError> {
        let (Some(line), Some(connection)) = (self.unpassed.take(), &self.connection) else {
            return Ok(None);
        };
        let item = serde_json::from_slice::<Item>(&line);
        self.is_over = item.is_err();
        let item = item.map_err(|why| connection.bad(format!("a line of a range: {why}")))?;
        match self.scan.reverse {
            true => self.scan.end = Some(item.key.clone()),
            false => self.scan.start = Some([&item.key[..], &[0]].concat().into()),
        }
        Ok(Some(item))
    }

    /// The records as a stream.
    pub fn into_stream(self) -> impl Stream<Item = Result<Item, ClientError>> {
        futures_util::stream::unfold(self, async |mut records| match records.next().await {
            Ok(Some(item)) => Some((Ok(item), records)),
            Ok(None) => None,
            Err(error) => Some((Err(error), records)),
        })
    }

    /// The revision that is read; `None` before the first record.
    pub fn revision(&self) -> Option<Revision> {
        self.scan.read.revision
    }

    /// May be given up at any point: what was received stays.
    async fn find(&mut self) -> Result<Option<Bytes>, ClientError> {
        loop {
            let Some(connection) = &mut self.connection else {
                self.connection = Some(self.connect().await?);
                continue;
            };
            match connection.lines.next_line() {
                Ok(Some(line)) if line.starts_with(ERROR) => match serde_json::from_slice(&line) {
                    Ok(Failed { error }) if error.retryable => self.lose()?,
                    Ok(Failed { error }) => {
                        let server = connection.server.clone();
                        let problem = Box::new(Problem { server, ..error });
                        return Err(ClientError::Refused { problem, applied: Applied::No });
                    }
                    Err(why) => return Err(connection.bad(format!("an error in a range: {why}"))),
                },
                Ok(Some(line)) => {
                    self.since = connection.heard;
                    return Ok(Some(line));
                }
                // The reader takes its memory again when no line is held.
                Ok(None) if self.unpassed.is_some() => drop(self.item_of_line()?),
                Ok(None) => match timeout(LONGEST_SILENCE, connection.response.chunk()).await {
                    Ok(Ok(Some(chunk))) => {
                        connection.heard = Instant::now();
                        connection.lines.push(&chunk);
                    }
                    Ok(Ok(None)) if !connection.lines.is_in_line() => return Ok(None),
                    Ok(Ok(None)) => return Err(connection.bad("a range that ends within a line")),
                    Ok(Err(_)) | Err(_) => self.lose()?,
                },
                Err(LineTooLong) => return Err(connection.bad("a line without an end")),
            }
        }
    }

    /// Gives a connection up, and the stream when there has been no other for so long.
    fn lose(&mut self) -> Result<(), ClientError> {
        self.item_of_line()?;
        let lost = self.connection.take();
        let after = self.since.elapsed();
        match lost {
            Some(Connection { server, .. }) if after >= self.client.shared.options.timeout => {
                Err(ClientError::Silent { server, after })
            }
            _ => Ok(()),
        }
    }

    async fn connect(&mut self) -> Result<Connection, ClientError> {
        if self.barren > 0 {
            tokio::time::sleep(self.client.shared.pauses.draw(self.barren - 1)).await;
        }
        self.barren += 1;
        let call = Call::get(range_target(&self.scan));
        let call = &call.header(ACCEPT, "application/x-ndjson");
        let options = &self.client.shared.options;
        let client = &self.client;
        let open = |server: String, _| async move {
            let response = client.head_of(&server, call).await?;
            Ok((server, response))
        };
        let (server, response) = client.call_by(call, open).await?;
        let named = response.headers().get("x-conure-revision");
        let revision = named.and_then(|text| text.to_str().ok()?.parse().ok());
        let Some(revision) = revision else {
            let what = "a range without a revision".to_owned();
            return Err(ClientError::BadReply { server, what, applied: Applied::No });
        };
        self.scan.read.revision = Some(revision);
        // A key and a value, each byte of which may be spelt with six.
        let lines = LineReader::new(options.max_reply_bytes);
        Ok(Connection { server, response, lines, heard: Instant::now() })
    }
}
