//! Streaming of a range of any size, in constant memory and at a single revision.
//!
//! The server sends one record per line, as fast as the client consumes them. If the connection breaks, the stream
//! resumes after the last record, on the same or another server, at its original revision. That revision must still be
//! retained, so a late reconnect to a busy store may fail with `revision_trimmed`.
//! [`Client::items`](super::Client::items) uses pages instead and needs no long-lived connection.

use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use reqwest::header::ACCEPT;
use serde::Deserialize;
use tokio::time::Instant;

use super::Client;
use super::call::Call;
use super::error::{Applied, ClientError, Problem};
use super::kv::{Scan, range_target};
use super::lines::{LineReader, LineTooLong, MAX_ESCAPED_BYTES};
use crate::api::item::Item;
use crate::types::Revision;

/// The idle timeout of a connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// A stream of the records in a range, returned by [`Client::stream`].
pub struct Records {
    client: Client,
    /// The remainder of the range.
    scan: Scan,
    /// The last line returned to the caller. It is kept until `scan` has been advanced past its key.
    last_line: Option<Bytes>,
    connection: Option<Connection>,
    /// The number of consecutive connections that delivered no record.
    empty_connections: u32,
    /// When the data of the last returned record arrived, or when the stream was created.
    last_progress: Instant,
    is_finished: bool,
}

struct Connection {
    server: String,
    response: reqwest::Response,
    lines: LineReader,
    /// The time at which data last arrived.
    last_received: Instant,
}

impl Connection {
    fn invalid(&self, what: impl Into<String>) -> ClientError {
        let (server, what) = (self.server.clone(), what.into());
        ClientError::BadReply { server, what, applied: Applied::No }
    }
}

/// The prefix of a line that carries an error instead of a record.
const ERROR_PREFIX: &[u8] = b"{\"error\"";

#[derive(Deserialize)]
struct ErrorLine {
    error: Problem,
}

impl Client {
    /// Streams the records of a range at a single revision, reconnecting and resuming if the connection breaks.
    ///
    /// `scan.limit` limits the total number of records, and `scan.cursor` is ignored. No request is sent until the
    /// first record is read.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use conure_client::Scan;
    ///
    /// # async fn example(client: conure_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let mut records = client.stream(Scan { prefix: "log/".into(), ..Scan::default() });
    /// while let Some(item) = records.next().await? {
    ///     println!("{:?} = {:?}", item.key, item.value);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn stream(&self, scan: Scan) -> Records {
        let scan = Scan { cursor: None, ..scan };
        let (client, connection, last_progress) = (self.clone(), None, Instant::now());
        Records {
            client,
            scan,
            last_line: None,
            connection,
            empty_connections: 0,
            last_progress,
            is_finished: false,
        }
    }
}

impl Records {
    /// Returns the next record, or `None` at the end of the range and after an error.
    ///
    /// # Errors
    ///
    /// Fails if the stream cannot be resumed within the client's timeout, or with `revision_trimmed` if its revision is
    /// no longer retained after a reconnect.
    pub async fn next(&mut self) -> Result<Option<Item>, ClientError> {
        self.next_line().await?;
        self.parse_last_line()
    }

    /// Like `next`, but returns the record as raw JSON without the newline, for callers that forward it unparsed.
    ///
    /// # Errors
    ///
    /// The same as for [`Records::next`].
    pub async fn next_line(&mut self) -> Result<Option<Bytes>, ClientError> {
        let found = match self.is_finished || self.scan.limit == Some(0) {
            true => Ok(None),
            false => self.read_line().await,
        };
        self.last_line = found.as_ref().ok().cloned().flatten();
        self.is_finished = self.last_line.is_none();
        if !self.is_finished {
            self.empty_connections = 0;
            self.scan.limit = self.scan.limit.map(|limit| limit - 1);
        }
        found
    }

    /// Parses the line last returned by [`Records::next_line`]. A second call for the same line returns `None`.
    ///
    /// # Errors
    ///
    /// `BadReply` if the line is not a valid record. The stream is then finished.
    pub fn parse_last_line(&mut self) -> Result<Option<Item>, ClientError> {
        let (Some(line), Some(connection)) = (self.last_line.take(), &self.connection) else {
            return Ok(None);
        };
        let item = serde_json::from_slice::<Item>(&line);
        self.is_finished = item.is_err();
        let item = item.map_err(|error| {
            connection.invalid(format!("invalid record in the range stream: {error}"))
        })?;
        match self.scan.reverse {
            true => self.scan.end = Some(item.key.clone()),
            false => self.scan.start = Some([&item.key[..], &[0]].concat().into()),
        }
        Ok(Some(item))
    }

    /// Converts this into a `Stream`, which ends after the first error.
    pub fn into_stream(self) -> impl Stream<Item = Result<Item, ClientError>> {
        futures_util::stream::unfold(self, async |mut records| match records.next().await {
            Ok(Some(item)) => Some((Ok(item), records)),
            Ok(None) => None,
            Err(error) => Some((Err(error), records)),
        })
    }

    /// Returns the revision being read. Unless the scan specified one, it is `None` until a server has responded.
    pub fn revision(&self) -> Option<Revision> {
        self.scan.read.revision
    }

    /// Waits for the next line. Cancel safe: received data stays buffered.
    async fn read_line(&mut self) -> Result<Option<Bytes>, ClientError> {
        loop {
            let Some(connection) = &mut self.connection else {
                self.connection = Some(self.connect().await?);
                continue;
            };
            match connection.lines.next_line() {
                Ok(Some(line)) if line.starts_with(ERROR_PREFIX) => {
                    match serde_json::from_slice(&line) {
                        Ok(ErrorLine { error }) if error.retryable => self.disconnect()?,
                        Ok(ErrorLine { error }) => {
                            let server = connection.server.clone();
                            let problem = Box::new(Problem { server, ..error });
                            return Err(ClientError::Refused { problem, applied: Applied::No });
                        }
                        Err(error) => {
                            return Err(connection.invalid(format!(
                                "invalid error line in the range stream: {error}"
                            )));
                        }
                    }
                }
                Ok(Some(line)) => {
                    self.last_progress = connection.last_received;
                    return Ok(Some(line));
                }
                // Parsing the last line advances `scan` past its key and drops the line, so that the reader can reuse
                // its buffer.
                Ok(None) if self.last_line.is_some() => drop(self.parse_last_line()?),
                Ok(None) => match self
                    .client
                    .next_chunk(&connection.server, &mut connection.response, IDLE_TIMEOUT)
                    .await
                {
                    Ok(Some(chunk)) => {
                        connection.last_received = Instant::now();
                        connection.lines.push(&chunk);
                    }
                    Ok(None) if !connection.lines.has_partial_line() => return Ok(None),
                    Ok(None) => {
                        return Err(
                            connection.invalid("the range stream ends in the middle of a line")
                        );
                    }
                    Err(_) => self.disconnect()?,
                },
                Err(LineTooLong) => {
                    return Err(
                        connection.invalid("a line of the range stream exceeds the size limit")
                    );
                }
            }
        }
    }

    /// Drops the connection. Fails if the stream has made no progress within the client's timeout.
    fn disconnect(&mut self) -> Result<(), ClientError> {
        self.parse_last_line()?;
        let connection = self.connection.take();
        let after = self.last_progress.elapsed();
        match connection {
            Some(Connection { server, .. }) if after >= self.client.shared.options.timeout => {
                Err(ClientError::Silent { server, after })
            }
            _ => Ok(()),
        }
    }

    async fn connect(&mut self) -> Result<Connection, ClientError> {
        if self.empty_connections > 0 {
            tokio::time::sleep(self.client.shared.backoff.delay(self.empty_connections - 1)).await;
        }
        self.empty_connections += 1;
        let call = Call::get(range_target(&self.scan));
        let call = &call.header(ACCEPT, "application/x-ndjson");
        let options = &self.client.shared.options;
        let client = &self.client;
        let open = |server: String, deadline| async move {
            let response = client.open_response(&server, call, deadline).await?;
            Ok((server, response))
        };
        let (server, response) = client.call_with_retries(call, open).await?;
        let header = response.headers().get("x-conure-revision");
        let revision = header.and_then(|text| text.to_str().ok()?.parse().ok());
        let Some(revision) = revision else {
            let what = "missing or invalid x-conure-revision header".to_owned();
            return Err(ClientError::BadReply { server, what, applied: Applied::No });
        };
        self.scan.read.revision = Some(revision);
        let lines = LineReader::new(options.max_reply_bytes.saturating_mul(MAX_ESCAPED_BYTES));
        Ok(Connection { server, response, lines, last_received: Instant::now() })
    }
}
