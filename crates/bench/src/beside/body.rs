//! A streaming reader for chunked HTTP responses, which may be endless. It buffers only one read at a time.

use std::io;

use bytes::{Buf, Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::cluster::error::ClientError;
use crate::cluster::http::ResponseHeader;

const READ_BYTES: usize = 64 * 1024;

/// A response body that is being received.
pub struct Body {
    address: String,
    stream: TcpStream,
    buffer: BytesMut,
    /// The unconsumed bytes of the current chunk, including its trailing CRLF.
    remaining: usize,
}

impl Body {
    /// Sends a GET for `target` and reads the response header.
    pub async fn open(address: &str, target: &str, accept: &str) -> Result<Body, ClientError> {
        let stream = TcpStream::connect(address).await;
        let stream = stream.map_err(|source| io_error(address, source))?;
        let buffer = BytesMut::with_capacity(READ_BYTES);
        let mut body = Body { address: address.to_owned(), stream, buffer, remaining: 0 };
        let request = format!("GET {target} HTTP/1.1\r\nHost: bench\r\nAccept: {accept}\r\n\r\n");
        let sent = body.stream.write_all(request.as_bytes()).await;
        sent.map_err(|source| body.socket_error(source))?;
        loop {
            if let Some(ResponseHeader { status, len_bytes, .. }) =
                ResponseHeader::parse(&body.buffer, address)?
            {
                body.buffer.advance(len_bytes);
                if status != 200 {
                    let text = String::from_utf8_lossy(&body.buffer).into_owned();
                    return Err(ClientError::UnexpectedResponse {
                        address: body.address,
                        status,
                        body: text,
                    });
                }
                return Ok(body);
            }
            body.read().await?;
        }
    }

    /// Returns the next bytes as they arrived, or `None` after the final chunk.
    pub async fn next(&mut self) -> Result<Option<Bytes>, ClientError> {
        loop {
            if self.remaining > 2 && !self.buffer.is_empty() {
                let data = self.buffer.split_to(self.buffer.len().min(self.remaining - 2));
                self.remaining -= data.len();
                return Ok(Some(data.freeze()));
            }
            if self.remaining > 0 && self.remaining <= 2 && self.buffer.len() >= self.remaining {
                self.buffer.advance(self.remaining);
                self.remaining = 0;
            }
            if self.remaining == 0 {
                let parsed = httparse::parse_chunk_size(&self.buffer);
                let parsed = parsed.map_err(|_| {
                    self.socket_error(io::Error::new(
                        io::ErrorKind::InvalidData,
                        "invalid chunk size line",
                    ))
                })?;
                if let httparse::Status::Complete((line_bytes, chunk_bytes)) = parsed {
                    self.buffer.advance(line_bytes);
                    if chunk_bytes == 0 {
                        return Ok(None);
                    }
                    self.remaining = chunk_bytes as usize + 2;
                    continue;
                }
            }
            self.read().await?;
        }
    }

    /// Returns the error for a body with unexpected content.
    pub fn content_error(&self, text: &str) -> ClientError {
        ClientError::UnexpectedResponse {
            address: self.address.clone(),
            status: 200,
            body: text.to_owned(),
        }
    }

    async fn read(&mut self) -> Result<(), ClientError> {
        self.buffer.reserve(READ_BYTES);
        match self.stream.read_buf(&mut self.buffer).await {
            Ok(0) => Err(ClientError::Truncated { address: self.address.clone() }),
            Ok(_) => Ok(()),
            Err(source) => Err(self.socket_error(source)),
        }
    }

    fn socket_error(&self, source: io::Error) -> ClientError {
        io_error(&self.address, source)
    }
}

fn io_error(address: &str, source: io::Error) -> ClientError {
    ClientError::Io { address: address.to_owned(), source }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    /// Returns the decoded body of a response that is sent `write_size` bytes at a time.
    async fn decode_body(reply: &'static [u8], write_size: usize) -> Result<Vec<u8>, ClientError> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let server = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.set_nodelay(true).unwrap();
            // Read the whole request: closing a socket with unread data resets the connection.
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n") {
                stream.read_buf(&mut request).await.unwrap();
            }
            for data in reply.chunks(write_size) {
                stream.write_all(data).await.unwrap();
                tokio::task::yield_now().await;
            }
        });
        let mut body = Body::open(&address, "/", "*/*").await?;
        let mut all = Vec::new();
        while let Some(data) = body.next().await? {
            all.extend_from_slice(&data);
        }
        server.await.unwrap();
        Ok(all)
    }

    #[tokio::test]
    async fn chunked_body_decodes_at_any_read_boundary() {
        let reply = b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n3\r\na\r\n\r\nb\r\nhello world\r\n0\r\n\r\n";
        for write_size in [1, 2, 5, 7, reply.len()] {
            assert_eq!(
                decode_body(reply, write_size).await.unwrap(),
                b"a\r\nhello world",
                "{write_size}"
            );
        }
        let truncated = decode_body(&reply[..reply.len() - 5], 9).await;
        std::assert_matches!(truncated, Err(ClientError::Truncated { .. }));
        let refused = decode_body(b"HTTP/1.1 429 Slow down\r\n\r\nno", 100).await;
        std::assert_matches!(refused, Err(ClientError::UnexpectedResponse { status: 429, .. }));
    }
}
