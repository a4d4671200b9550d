//! Streaming download of a backup, in the format of `conure-db verify-backup` and `conure-db restore`.
//!
//! One server streams the backup from one snapshot. A broken download cannot be resumed, because a new request would
//! read a different snapshot. Nothing is therefore retried once the response has started: the caller gets the error and
//! must discard the partial data. HTTP's message framing shows whether the response is complete.

use bytes::Bytes;
use futures_util::{Stream, stream};
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

use super::call::{Call, Failure, Reply};
use super::error::{Applied, ClientError};
use super::kv::{ReadOptions, Target};
use super::{Client, STREAM_IDLE_TIMEOUT};
use crate::types::Revision;

/// A backup download in progress, returned by [`Client::backup`].
pub struct Backup {
    /// The revision of the store in the backup.
    pub revision: Revision,
    /// The index of the last log entry that the backup includes.
    pub applied_index: u64,
    /// The id of the cluster that the backup was taken from. Empty if the server did not report it.
    pub cluster_id: String,
    server: String,
    response: reqwest::Response,
}

/// An error from downloading or writing a backup.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The download failed.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// Writing to the output failed.
    #[error("failed to write the backup: {0}")]
    Write(#[source] std::io::Error),
}

impl Client {
    /// Starts downloading a backup of the whole store.
    ///
    /// The backup includes every write acknowledged before the call. With `read.stale` it contains the server's local
    /// state instead. The request is retried until a server starts to respond, and not after that.
    ///
    /// # Errors
    ///
    /// Refused with `forbidden` if the user lacks the `backup` permission. Also fails with the [common
    /// errors](ClientError#common-errors).
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use conure_client::ReadOptions;
    ///
    /// # async fn example(client: conure_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let backup = client.backup(ReadOptions::default()).await?;
    /// let revision = backup.revision;
    /// // Any `AsyncWrite` will do, such as a file.
    /// let mut out: Vec<u8> = Vec::new();
    /// let len_bytes = backup.write_to(&mut out).await?;
    /// println!("downloaded {len_bytes} bytes at revision {revision}");
    /// # Ok(())
    /// # }
    /// ```
    pub async fn backup(&self, read: ReadOptions) -> Result<Backup, ClientError> {
        self.download(&Call::get(Target::at("/backup").read_params(read))).await
    }

    /// Like [`Client::backup`], but the backup is unencrypted even if the server has an encryption key.
    ///
    /// # Errors
    ///
    /// As for [`Client::backup`].
    pub async fn plain_backup(&self, read: ReadOptions) -> Result<Backup, ClientError> {
        self.download(&Call::get(Target::at("/backup").read_params(read).param("plain", b"true")))
            .await
    }

    async fn download(&self, call: &Call) -> Result<Backup, ClientError> {
        let attempt = |server: String, deadline| async move {
            let response = self.open_response(&server, call, deadline).await?;
            Backup::from_response(server, response).map_err(Failure::permanent)
        };
        self.call_with_retries(call, attempt).await
    }
}

impl Backup {
    fn from_response(server: String, response: reqwest::Response) -> Result<Backup, ClientError> {
        let reply = Reply {
            server: server.clone(),
            headers: response.headers().clone(),
            body: Bytes::new(),
            applied_if_invalid: Applied::No,
        };
        let number = |name: &str| {
            reply.number(name)?.ok_or_else(|| reply.invalid(format!("missing {name} header")))
        };
        let cluster_id = reply.headers.get("x-conure-cluster-id").and_then(|id| id.to_str().ok());
        Ok(Backup {
            revision: number("x-conure-revision")?,
            applied_index: number("x-conure-applied-index")?,
            cluster_id: cluster_id.unwrap_or_default().to_owned(),
            server,
            response,
        })
    }

    /// Returns the next chunk, or `None` once the backup is complete.
    ///
    /// # Errors
    ///
    /// `Lost` if the connection breaks, `Silent` if no data arrives for 40 s. The download cannot be resumed: discard
    /// the partial data.
    pub async fn chunk(&mut self) -> Result<Option<Bytes>, ClientError> {
        next_chunk(&self.server, &mut self.response).await
    }

    /// Converts the download into a stream of chunks, which ends after the first error.
    pub fn into_stream(self) -> impl Stream<Item = Result<Bytes, ClientError>> {
        stream::unfold(Some(self), async |backup| {
            let mut backup = backup?;
            match backup.chunk().await.transpose()? {
                Ok(chunk) => Some((Ok(chunk), Some(backup))),
                Err(error) => Some((Err(error), None)),
            }
        })
    }

    /// Writes the rest of the backup to `out`, one chunk at a time, and flushes it. Returns the number of bytes
    /// written.
    ///
    /// # Errors
    ///
    /// Fails if the download or a write to `out` fails. The output is then incomplete and must be discarded.
    pub async fn write_to(
        mut self,
        out: &mut (impl AsyncWrite + Unpin),
    ) -> Result<u64, BackupError> {
        let mut len_bytes = 0;
        while let Some(chunk) = self.chunk().await? {
            out.write_all(&chunk).await.map_err(BackupError::Write)?;
            len_bytes += chunk.len() as u64;
        }
        out.flush().await.map_err(BackupError::Write)?;
        Ok(len_bytes)
    }
}

pub(super) async fn next_chunk(
    server: &str,
    response: &mut reqwest::Response,
) -> Result<Option<Bytes>, ClientError> {
    let server = server.to_owned();
    match timeout(STREAM_IDLE_TIMEOUT, response.chunk()).await {
        Ok(Ok(chunk)) => Ok(chunk),
        Ok(Err(source)) => Err(ClientError::Lost { server, source, applied: Applied::No }),
        Err(_) => Err(ClientError::Silent { server, after: STREAM_IDLE_TIMEOUT }),
    }
}
