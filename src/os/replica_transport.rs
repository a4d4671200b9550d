//! The HTTP transport between the nodes of an eventually consistent store.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use reqwest::Client;

use super::tls::{Tls, no_tls};
use super::{machine, net};
use crate::client::resolver::HttpResolver;
use crate::codec::MAX_ENCODED_BYTES;
use crate::progress::Progress;
use crate::protections::{self, Protections};
use conure_base::config::HttpAddr;
use conure_node::actors::replica::transport::ReplicaTransport;

/// The connect timeout. A running node accepts at once.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The time within which a machine refuses a connection to a closed port.
const REFUSAL_TIMEOUT: Duration = Duration::from_millis(500);

/// The HTTP implementation of `ReplicaTransport`.
pub struct HttpTransport {
    http: Client,
    /// The URL path at which nodes serve replication requests.
    path: &'static str,
    /// The scheme for addresses that specify none.
    scheme: &'static str,
    tls: Option<Arc<Tls>>,
    /// The value of [`protections::HEADER`], if it is sent.
    protections: Option<String>,
}

impl HttpTransport {
    /// Creates a transport. `tls` provides this node's certificate and trusted CAs, if it has TLS. It tells the other nodes
    /// about any `protections`, so that they can refuse to share a store with this one.
    pub fn new(
        path: &'static str,
        tls: Option<&Arc<Tls>>,
        protections: Option<&Protections>,
    ) -> Result<HttpTransport, String> {
        let is_secure = tls.is_some_and(|tls| tls.must_present_certificate());
        let scheme = if is_secure { "https://" } else { "http://" };
        Ok(HttpTransport {
            http: client(tls, None)?,
            path,
            scheme,
            tls: tls.cloned(),
            protections: protections.and_then(|it| serde_json::to_string(it).ok()),
        })
    }

    fn post(
        &self,
        http: &Client,
        address: &str,
        request: Bytes,
        progress: Progress,
    ) -> BoxFuture<'static, Result<Bytes, String>> {
        // An HTTPS address includes its scheme; any other is just `host:port`.
        let scheme = if HttpAddr::is_https(address) { "" } else { self.scheme };
        let url = format!("{scheme}{address}{}", self.path);
        let mut request = http.post(url).body(progress.upload(request));
        if let Some(protections) = &self.protections {
            request = request.header(protections::HEADER, protections);
        }
        let sending = request.send();
        Box::pin(async move {
            // Omit the URL, since callers report the address together with the error.
            let describe = |error: reqwest::Error| root_cause(&error.without_url());
            let mut reply = sending.await.map_err(describe)?;
            let status = reply.status();
            let mut body = Vec::new();
            while let Some(chunk) = reply.chunk().await.map_err(describe)? {
                if body.len() + chunk.len() > MAX_ENCODED_BYTES {
                    return Err("the response exceeds the size limit".into());
                }
                body.extend_from_slice(&chunk);
                progress.note();
            }
            match status.is_success() {
                true => Ok(body.into()),
                false => Err(format!("{status}: {}", problem_detail(&body))),
            }
        })
    }
}

impl ReplicaTransport for HttpTransport {
    fn prepare(&self, address: &str) -> BoxFuture<'static, ()> {
        net::prepare(address)
    }

    fn resolve(&self, address: &str) -> BoxFuture<'static, Vec<SocketAddr>> {
        Box::pin(net::resolve(address.to_owned()))
    }

    fn source_ip(&self, address: &str) -> BoxFuture<'static, Option<IpAddr>> {
        let found = net::resolve(address.to_owned());
        Box::pin(async move { found.await.into_iter().find_map(machine::source_ip) })
    }

    fn is_down(&self, address: &str) -> BoxFuture<'static, bool> {
        let address = address.trim_start_matches("https://").to_owned();
        Box::pin(async move {
            let connected = tokio::time::timeout(REFUSAL_TIMEOUT, net::connect(&address)).await;
            matches!(connected, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused)
        })
    }

    fn exchange(
        &self,
        address: &str,
        via: Option<SocketAddr>,
        request: Bytes,
        progress: Progress,
    ) -> BoxFuture<'static, Result<Bytes, String>> {
        let Some(via) = via else { return self.post(&self.http, address, request, progress) };
        let parsed = address.parse::<HttpAddr>().map_err(|error| error.to_string());
        match parsed.and_then(|it| client(self.tls.as_ref(), Some((&it.at.host, via)))) {
            Ok(http) => self.post(&http, address, request, progress),
            Err(reason) => Box::pin(std::future::ready(Err(reason))),
        }
    }
}

/// Creates an HTTP client. `resolved_host` overrides the resolution of one host name.
fn client(
    tls: Option<&Arc<Tls>>,
    resolved_host: Option<(&str, SocketAddr)>,
) -> Result<Client, String> {
    // Connect to nodes directly, ignoring proxy settings in the environment.
    let mut http = Client::builder()
        .http1_only()
        .connect_timeout(CONNECT_TIMEOUT)
        .dns_resolver(Arc::new(HttpResolver::default()))
        .tcp_nodelay(true)
        .no_proxy();
    if let Some((host, via)) = resolved_host {
        http = http.resolve(&host.to_ascii_lowercase(), via);
    }
    let http = http.tls_backend_preconfigured(tls.map_or_else(no_tls, Tls::peer_client_config));
    http.build().map_err(|error| format!("cannot create an HTTP client: {error}"))
}

/// Returns the `detail` of a problem document, or a fallback text if the body has none.
fn problem_detail(body: &[u8]) -> String {
    let problem = serde_json::from_slice::<serde_json::Value>(body).ok();
    let detail = problem.as_ref().and_then(|problem| problem.get("detail")?.as_str());
    detail.unwrap_or("the server is not a KVS node").to_owned()
}

/// Returns the message of the root cause of `error`.
fn root_cause(error: &dyn std::error::Error) -> String {
    error.source().map_or_else(|| error.to_string(), root_cause)
}
