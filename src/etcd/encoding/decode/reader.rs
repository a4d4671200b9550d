//! Reading the messages of a request from its body, with the waits for their memory.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use prost::Message;
use tokio::time::Instant;
use tonic::Status;

use super::{Decoder, Deferred, truncated};
use crate::etcd::encoding::json::Json;
use crate::etcd::error;
use crate::etcd::rpc::stream::RequestStream;
use crate::etcd::transport::body::RequestBody;
use crate::frontend::admission::MemoryHold;
use crate::frontend::options::BODY_STEP_BYTES;

/// Reads the messages of a request.
pub(crate) struct Reader {
    body: RequestBody,
    /// The part of the last chunk that has not been decoded.
    chunk: Bytes,
    decoder: Decoder,
    /// The longest wait for memory.
    max_wait: Duration,
    is_finished: bool,
}

impl Reader {
    pub(crate) fn new(body: RequestBody, decoder: Decoder, max_wait: Duration) -> Reader {
        Reader { body, chunk: Bytes::new(), decoder, max_wait, is_finished: false }
    }

    /// Reads the only message of a unary call, and returns it with the memory charged for it. Calls `on_progress`
    /// for each [`BODY_STEP_BYTES`].
    pub(crate) async fn read_unary<Q>(
        &mut self,
        on_progress: impl Fn(),
    ) -> Result<(Q, MemoryHold), Status>
    where
        Q: Message + Json + Default + 'static,
    {
        let message = self.next(on_progress).await?.ok_or_else(truncated)?;
        while self.chunk.is_empty() && !self.is_finished {
            self.read_chunk().await?;
        }
        if !self.chunk.is_empty() {
            return Err(Status::internal("a unary call has more than one request message"));
        }
        Ok((message, self.decoder.hold.take()))
    }

    /// Reads and drops the rest of the body. An HTTP/1.1 client that is still sending would not see an error response.
    pub(crate) async fn discard(&mut self) {
        self.decoder.buffer = Vec::new();
        self.decoder.hold.release();
        drop(self.decoder.arriving.finish());
        while !self.is_finished && self.read_chunk().await.is_ok() {}
    }

    /// Returns the messages of a streaming call. The stream ends after the first error.
    pub(crate) fn into_stream<Q: Message + Json + Default + 'static>(self) -> RequestStream<Q> {
        let messages = stream::unfold(Some(self), |reader| async move {
            let mut reader = reader?;
            reader.decoder.hold.release();
            let next = reader.next::<Q>(|| ()).await.transpose()?;
            let reader = next.is_ok().then_some(reader);
            Some((next, reader))
        });
        messages.fuse().boxed()
    }

    async fn next<Q: Message + Json + Default + 'static>(
        &mut self,
        on_progress: impl Fn(),
    ) -> Result<Option<Q>, Status> {
        let mut step_bytes = 0;
        while !self.is_finished {
            if let Some(message) = self.decoder.decode(&mut self.chunk)? {
                return Ok(Some(message));
            }
            if self.decoder.deferred.is_some() {
                return Box::pin(self.parse_deferred(on_progress)).await;
            }
            if let Some(len_bytes) = self.decoder.awaited_bytes.take() {
                on_progress();
                let waiting = self.decoder.arriving.cover_all(len_bytes, self.max_wait, || ());
                waiting.await.map_err(error::from_refusal)?;
                on_progress();
            }
            self.read_chunk().await?;
            step_bytes += self.chunk.len();
            if step_bytes >= BODY_STEP_BYTES {
                step_bytes = 0;
                on_progress();
            }
            if self.is_finished {
                return match self.decoder.finish()? {
                    None => Box::pin(self.parse_deferred(on_progress)).await,
                    message => Ok(message),
                };
            }
        }
        Ok(None)
    }

    /// Waits for the memory of a message that has arrived, until it can be parsed. Returns `None` if there is no such message.
    async fn parse_deferred<Q: Message + Json + Default + 'static>(
        &mut self,
        on_progress: impl Fn(),
    ) -> Result<Option<Q>, Status> {
        let (decoder, deadline) = (&mut self.decoder, Instant::now() + self.max_wait);
        while let Some(Deferred { bytes, encoding, needed_bytes }) = decoder.deferred.take() {
            on_progress();
            let waited = decoder.hold.wait_with(bytes.len(), needed_bytes, deadline).await;
            waited.map_err(error::from_refusal)?;
            on_progress();
            if let Some(message) = decoder.parse(bytes, encoding)? {
                return Ok(Some(message));
            }
        }
        Ok(None)
    }

    async fn read_chunk(&mut self) -> Result<(), Status> {
        // Drop the old chunk before waiting: even an empty slice keeps the connection's read buffer alive.
        self.chunk = Bytes::new();
        let (len_bytes, Decoder { arriving, buffer, .. }) =
            (self.decoder.message_bytes(), &mut self.decoder);
        let next = arriving.receive(buffer, len_bytes, self.body.next()).await;
        let next = next.map_err(error::from_refusal)?;
        self.is_finished = true;
        if let Some(chunk) = next? {
            (self.chunk, self.is_finished) = (chunk, false);
        }
        Ok(())
    }
}
