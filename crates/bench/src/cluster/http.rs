//! A low-overhead HTTP client for ConureDB: one connection, one request at a time, one write and usually one read per
//! request, and two reused buffers.
//!
//! It supports only the part of HTTP/1.1 that conure-bench needs: responses with a `Content-Length`.

use std::io;

use base64::Engine;
use bytes::{Buf, Bytes, BytesMut};
use conure_node::actors::peer::net::Stream;
use conuredb::api::item::BASE64;
use conuredb::os::tls::Socket;
use serde::Deserialize;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::client::Pair;
use super::error::ClientError;
use super::security;

/// The maximum number of header fields in a response: a few more than a node sends.
const MAX_HEADER_FIELDS: usize = 32;

const COMMON_HEADERS: &str = " HTTP/1.1\r\nHost: bench\r\n";

/// An HTTP response.
pub struct Response {
    pub status: u16,
    pub body: Bytes,
}

/// A page of a scan, with only the fields that the benchmark uses.
#[derive(Deserialize)]
struct Page {
    items: Vec<Item>,
}

/// An item of a page. A value that is not text is encoded as base64.
#[derive(Deserialize)]
struct Item {
    key: String,
    value: Option<String>,
    value_base64: Option<String>,
}

impl Item {
    fn into_pair(self) -> Result<Pair, String> {
        let value = match (self.value, self.value_base64) {
            (Some(text), None) => text.into_bytes(),
            (None, Some(base64)) => BASE64.decode(base64).map_err(|error| error.to_string())?,
            _ => {
                return Err(format!(
                    "item {} must have exactly one of `value` and `value_base64`",
                    self.key
                ));
            }
        };
        Ok((self.key.into(), value.into()))
    }
}

/// A client with one persistent connection.
pub struct HttpClient {
    address: String,
    stream: Box<dyn Stream>,
    /// The text between the target and the `Content-Length` header of each request.
    headers: String,
    out: Vec<u8>,
    buffer: BytesMut,
}

impl HttpClient {
    /// Connects to `host:port`, with the optional prefixes that [`security`] describes.
    pub async fn connect(address: &str) -> Result<HttpClient, ClientError> {
        let io_error = |source| ClientError::Io { address: address.to_owned(), source };
        let bare = address.trim_prefix("https://");
        let (token, bare) = bare.split_once('@').unwrap_or(("", bare));
        let stream = TcpStream::connect(bare).await.map_err(io_error)?;
        stream.set_nodelay(true).map_err(io_error)?;
        let stream: Box<dyn Stream> = match security::connector() {
            Some((connector, host)) if address.starts_with("https://") => Box::new(
                connector.connect(host, Socket::unbuffered(stream)).await.map_err(io_error)?,
            ),
            _ => Box::new(stream),
        };
        let mut client = HttpClient::from_stream(stream, address);
        if !token.is_empty() {
            client.authorize(&format!("Bearer {token}"));
        }
        Ok(client)
    }

    /// Creates a client on an existing connection.
    pub fn from_stream(stream: Box<dyn Stream>, address: &str) -> HttpClient {
        let (out, buffer) = (Vec::with_capacity(1024), BytesMut::with_capacity(8 * 1024));
        HttpClient {
            address: address.to_owned(),
            stream,
            headers: COMMON_HEADERS.to_owned(),
            out,
            buffer,
        }
    }

    /// Sets the `Authorization` header of all further requests.
    pub fn authorize(&mut self, credentials: &str) {
        self.headers = format!("{COMMON_HEADERS}Authorization: {credentials}\r\n");
    }

    pub async fn put(&mut self, key: &str, value: &[u8]) -> Result<(), ClientError> {
        let response = self.request("PUT", format_args!("/kv?key={key}"), Some(value)).await?;
        match response.status {
            200 => Ok(()),
            _ => Err(self.unexpected_response(response)),
        }
    }

    /// Puts all pairs in one transaction.
    pub async fn put_all(&mut self, pairs: &[Pair]) -> Result<(), ClientError> {
        let mut body = br#"{"success":["#.to_vec();
        for (number, (key, value)) in pairs.iter().enumerate() {
            body.extend_from_slice(if number == 0 { b"" } else { b"," });
            body.extend_from_slice(br#"{"op":"put","key":""#);
            body.extend_from_slice(key);
            body.extend_from_slice(br#"","value_base64":""#);
            body.extend_from_slice(BASE64.encode(value).as_bytes());
            body.extend_from_slice(br#""}"#);
        }
        body.extend_from_slice(b"]}");
        self.send("POST", "/txn", &body).await.map(drop)
    }

    pub async fn get(&mut self, key: &str, stale: bool) -> Result<Option<Bytes>, ClientError> {
        let stale = if stale { "&stale=true" } else { "" };
        let response = self.request("GET", format_args!("/kv?key={key}{stale}"), None).await?;
        match response.status {
            200 => Ok(Some(response.body)),
            404 => Ok(None),
            _ => Err(self.unexpected_response(response)),
        }
    }

    pub async fn scan(&mut self, start: &str, limit: usize) -> Result<Vec<Pair>, ClientError> {
        let target = format_args!("/kv?start={start}&limit={limit}");
        let response = self.request("GET", target, None).await?;
        if response.status != 200 {
            return Err(self.unexpected_response(response));
        }
        let page: Result<Page, _> = serde_json::from_slice(&response.body);
        let page = page.map_err(|error| error.to_string());
        let pairs = page.and_then(|page| page.items.into_iter().map(Item::into_pair).collect());
        pairs.map_err(|reason| ClientError::InvalidPage { address: self.address.clone(), reason })
    }

    /// Sends a GET for any resource of the node.
    pub async fn fetch(&mut self, target: &str) -> Result<Response, ClientError> {
        self.request("GET", format_args!("{target}"), None).await
    }

    /// Sends a request for any resource of the node. Fails unless the status is 2xx.
    pub async fn send(
        &mut self,
        method: &str,
        target: &str,
        body: &[u8],
    ) -> Result<Bytes, ClientError> {
        let response = self.request(method, format_args!("{target}"), Some(body)).await?;
        match response.status {
            200..300 => Ok(response.body),
            _ => Err(self.unexpected_response(response)),
        }
    }

    pub fn unexpected_response(&self, response: Response) -> ClientError {
        ClientError::UnexpectedResponse {
            address: self.address.clone(),
            status: response.status,
            body: String::from_utf8_lossy(&response.body).into_owned(),
        }
    }

    fn io_error(&self, source: io::Error) -> ClientError {
        ClientError::Io { address: self.address.clone(), source }
    }

    async fn request(
        &mut self,
        method: &str,
        target: std::fmt::Arguments<'_>,
        body: Option<&[u8]>,
    ) -> Result<Response, ClientError> {
        use std::io::Write;

        self.out.clear();
        let written = write!(self.out, "{method} {target}{}", self.headers);
        let written = written.and_then(|()| match body {
            Some(body) => write!(self.out, "Content-Length: {}\r\n\r\n", body.len()),
            None => write!(self.out, "\r\n"),
        });
        written.map_err(|source| self.io_error(source))?;
        self.out.extend_from_slice(body.unwrap_or_default());
        let sent = self.stream.write_all(&self.out).await;
        let sent = if sent.is_ok() { self.stream.flush().await } else { sent };
        sent.map_err(|source| self.io_error(source))?;
        loop {
            if let Some(ResponseHeader { status, len_bytes, body_bytes }) =
                ResponseHeader::parse(&self.buffer, &self.address)?
                && self.buffer.len() >= len_bytes + body_bytes
            {
                self.buffer.advance(len_bytes);
                return Ok(Response { status, body: self.buffer.split_to(body_bytes).freeze() });
            }
            match self.stream.read_buf(&mut self.buffer).await {
                Ok(0) => return Err(ClientError::Truncated { address: self.address.clone() }),
                Ok(_) => {}
                Err(source) => return Err(self.io_error(source)),
            }
        }
    }
}

/// A parsed response header.
pub struct ResponseHeader {
    pub status: u16,
    pub len_bytes: usize,
    /// The `Content-Length`, or 0 if it is absent.
    pub body_bytes: usize,
}

impl ResponseHeader {
    /// Parses the response header at the start of `bytes`. Returns `None` while it is incomplete.
    pub fn parse(bytes: &[u8], address: &str) -> Result<Option<ResponseHeader>, ClientError> {
        let mut fields = [httparse::EMPTY_HEADER; MAX_HEADER_FIELDS];
        let mut response = httparse::Response::new(&mut fields);
        let parsed = response.parse(bytes);
        let parsed = parsed
            .map_err(|source| ClientError::NotHttp { address: address.to_owned(), source })?;
        let httparse::Status::Complete(len_bytes) = parsed else { return Ok(None) };
        let content_length = response
            .headers
            .iter()
            .find(|field| field.name.eq_ignore_ascii_case("content-length"))
            .and_then(|field| std::str::from_utf8(field.value).ok()?.trim().parse().ok());
        let status = response.code.unwrap_or(0);
        Ok(Some(ResponseHeader { status, len_bytes, body_bytes: content_length.unwrap_or(0) }))
    }
}
