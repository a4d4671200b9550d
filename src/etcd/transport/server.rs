//! The listener, connection handling and graceful shutdown.
//!
//! Each connection is a task on one of the [`Workers`]. The node's actors can be called from any thread.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use http::header::CONNECTION;
use http::{HeaderValue, Request};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::graceful::{GracefulShutdown, Watcher};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::time::{Instant, sleep, timeout};

use super::body::RequestBody;
use super::http2;
use super::socket::Socket;
use super::workers::{Dispatcher, Workers};
use crate::etcd::coalescing::CoalescingWriter;
use crate::etcd::rpc::route::{self, Client};
use crate::etcd::rpc::slots::RESERVED_CALLS_PER_CONNECTION;
use crate::etcd::rpc::stream::monitor_leader;
use crate::etcd::{Etcd, PortPolicy};
use crate::frontend::connections::{Admitted, Api, ConnectionHandle, ConnectionLimit};
use crate::frontend::protected_mode::{Exposure, Restrictions};
use crate::frontend::tls::{HANDSHAKE_TIMEOUT, certificate_of};
use crate::metrics::InFlight;
use crate::platform;

/// The first byte of a TLS connection. An HTTP connection begins with a letter.
const TLS_HANDSHAKE: u8 = 0x16;

/// TCP's keep-alive probes. A NAT forgets a quiet connection, such as that of a JSON watch. The stall timeout overrides the number
/// of probes (see `TCP_USER_TIMEOUT` in tcp(7)), so several must fit into it.
const KEEPALIVE: TcpKeepalive =
    TcpKeepalive::new().with_time(Duration::from_secs(10)).with_interval(Duration::from_secs(3));

/// The time that an idle connection has to send `GOAWAY` when it must make room.
const EVICTION_GRACE: Duration = Duration::from_millis(100);

/// The backoff after a failed `accept`, typically because the process is out of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// The connections that monitoring ports allow in addition, so that probes pass when clients have used up theirs.
const MAX_MONITORING_CONNECTIONS: usize = 64;

/// A running server. Dropping it stops the server at once.
pub struct Server {
    _workers: Workers,
    stop: Option<oneshot::Sender<()>>,
    finished: oneshot::Receiver<()>,
}

impl Server {
    /// Starts serving already bound sockets with `threads` workers.
    pub fn start(
        etcd: Etcd,
        sockets: Vec<(std::net::TcpListener, PortPolicy)>,
        threads: usize,
    ) -> io::Result<Server> {
        let workers = Workers::start(threads)?;
        let for_clients =
            ConnectionLimit::new(Api::Etcd, &etcd.frontend, etcd.options.max_connections);
        let for_monitoring =
            ConnectionLimit::new(Api::Monitoring, &etcd.frontend, MAX_MONITORING_CONNECTIONS);
        let costs = etcd.frontend.admission.clients.costs;
        let cost_bytes = costs.etcd_connection + if etcd.tls.is_some() { costs.tls } else { 0 };
        let mut ports = Vec::new();
        for (socket, policy) in sockets {
            platform::set_stall_timeout(&socket, etcd.frontend.options.stall_timeout)?;
            etcd.frontend.admission.clients.sockets.prepare(&socket)?;
            socket.set_nonblocking(true)?;
            let _runtime_guard = workers.first().enter();
            let limit =
                if policy.is_for_monitoring { &for_monitoring } else { &for_clients }.clone();
            ports.push(Port {
                listener: TcpListener::from_std(socket)?,
                policy,
                limit,
                cost_bytes,
            });
        }
        let (stop, stopped) = oneshot::channel();
        let (finished_sender, finished) = oneshot::channel();
        let dispatcher = workers.dispatcher();
        workers.first().spawn(async move {
            run(Arc::new(etcd), ports, dispatcher, stopped).await;
            let _ = finished_sender.send(());
        });
        Ok(Server { _workers: workers, stop: Some(stop), finished })
    }

    /// Stops accepting connections, drains the open ones, and lets calls in flight finish within the shutdown timeout.
    pub async fn stop(mut self) {
        drop(self.stop.take());
        let _ = (&mut self.finished).await;
    }
}

impl Etcd {
    /// Serves one plaintext connection on the current runtime, without a listener. The simulator enters here.
    pub async fn serve_connection(
        self: Arc<Etcd>,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        address: SocketAddr,
    ) {
        // Without a listener, no timer does that.
        self.tenure.observe(&(self.frontend.gateway.state)());
        let client = Client {
            address,
            certificate: None,
            restrictions: Restrictions::of(
                address.ip(),
                Exposure::default(),
                &self.frontend.options,
            ),
            is_for_monitoring: false,
            connection: None,
            disconnect: Notify::new(),
            reconnect: Notify::new(),
            reserved_calls: Arc::new(Semaphore::new(RESERVED_CALLS_PER_CONNECTION)),
        };
        let shutdown = GracefulShutdown::new();
        serve_requests(stream, Arc::new(client), shutdown.watcher(), &self).await;
    }
}

/// A listening socket, and the connection limit that it shares with others.
struct Port {
    listener: TcpListener,
    policy: PortPolicy,
    limit: Arc<ConnectionLimit>,
    /// The memory of one connection.
    cost_bytes: usize,
}

/// A connection that may be read.
struct Accepted {
    /// It is not registered, so that the runtime of its worker can poll it.
    stream: std::net::TcpStream,
    from: SocketAddr,
    policy: PortPolicy,
    admitted: Admitted,
}

impl Port {
    /// Returns the port's connections. The stream keeps the one that waits to be admitted, so polling it can be cancelled.
    fn into_connections(self) -> BoxStream<'static, Accepted> {
        stream::unfold(self, async |port| Some((port.accept().await, port))).boxed()
    }

    async fn accept(&self) -> Accepted {
        loop {
            let accepted = self.listener.accept().await;
            match accepted.and_then(|(stream, from)| Ok((stream.into_std()?, from))) {
                Ok((stream, from)) => {
                    let admitted = self.limit.admit(self.cost_bytes).await;
                    return Accepted { stream, from, policy: self.policy, admitted };
                }
                Err(_) => sleep(ACCEPT_BACKOFF).await,
            }
        }
    }
}

async fn run(
    etcd: Arc<Etcd>,
    ports: Vec<Port>,
    dispatcher: Dispatcher,
    mut stopped: oneshot::Receiver<()>,
) {
    let timeouts = &etcd.frontend.options.timeouts;
    let connections = GracefulShutdown::new();
    let mut leader_monitor = pin!(monitor_leader(&etcd));
    let mut accepted = stream::select_all(ports.into_iter().map(Port::into_connections));
    loop {
        tokio::select! {
            _ = &mut stopped => break,
            () = &mut leader_monitor => {}
            Some(Accepted { stream, from, policy, admitted }) = accepted.next() => {
                let (handle, watcher) = (admitted.handle.clone(), connections.watcher());
                // Boxed, because each future that wraps it would hold it twice.
                let serving = Box::pin(serve(etcd.clone(), stream, from, policy, handle, watcher));
                dispatcher.spawn(admitted.serve(serving, EVICTION_GRACE));
            }
        }
    }
    drop(accepted);
    etcd.closing.send_replace(true);
    let _ = timeout(timeouts.shutdown, connections.shutdown()).await;
}

async fn serve(
    etcd: Arc<Etcd>,
    stream: std::net::TcpStream,
    address: SocketAddr,
    policy: PortPolicy,
    connection: ConnectionHandle,
    shutdown_watcher: Watcher,
) {
    let Ok(stream) = TcpStream::from_std(stream) else { return };
    let socket = etcd.frontend.admission.clients.sockets.bound(stream);
    let Some(first_byte) = peek_first_byte(socket.tcp(), &etcd).await else { return };
    let _in_flight = InFlight::new(&etcd.frontend.metrics.http_connections);
    // Responses are small and latency-sensitive. If the connection is already closed, that is detected below.
    let _ = socket.tcp().set_nodelay(true);
    let _ = SockRef::from(socket.tcp()).set_tcp_keepalive(&KEEPALIVE);
    let client = |certificate, requires_tls| {
        let port = Exposure { is_open: policy.is_open, requires_tls };
        Arc::new(Client {
            address,
            certificate,
            restrictions: Restrictions::of(address.ip(), port, &etcd.frontend.options),
            is_for_monitoring: policy.is_for_monitoring,
            connection: Some(connection.clone()),
            disconnect: Notify::new(),
            reconnect: Notify::new(),
            reserved_calls: Arc::new(Semaphore::new(RESERVED_CALLS_PER_CONNECTION)),
        })
    };
    let Some((acceptor, verifier)) = etcd.tls.as_ref().filter(|_| policy.is_tls != Some(false))
    else {
        return serve_requests(socket, client(None, false), shutdown_watcher, &etcd).await;
    };
    if first_byte != TLS_HANDSHAKE && policy.is_tls.is_none() {
        let client = client(None, !policy.allows_remote_plaintext);
        return serve_requests(socket, client, shutdown_watcher, &etcd).await;
    }
    // The state of TLS is large, and the future of every connection would have room for several copies.
    match Box::pin(timeout(HANDSHAKE_TIMEOUT, acceptor.accept(socket)))
        .await
        .map(|it| it.map(Box::new))
    {
        Ok(Ok(stream)) => {
            let certificate = certificate_of(stream.get_ref().1.peer_certificates(), verifier);
            let certificate = certificate.filter(|_| etcd.options.policy.certificates_name_users);
            serve_requests(stream, client(certificate, false), shutdown_watcher, &etcd).await;
        }
        // An error of the TLS protocol, as opposed to a client that has left.
        Ok(Err(error)) if error.kind() == io::ErrorKind::InvalidData => {
            etcd.frontend.tls_rejection_log.warn(
                tokio::time::Instant::now().into_std(),
                format_args!("TLS handshake with {} failed: {error}", address.ip()),
            );
        }
        Ok(Err(_)) | Err(_) => {}
    }
}

/// Returns `None` if the client leaves or stays silent, or the server stops.
async fn peek_first_byte(stream: &TcpStream, etcd: &Etcd) -> Option<u8> {
    let (mut first, mut closing) = ([0], etcd.closing.subscribe());
    let peeked = tokio::select! {
        peeked = timeout(etcd.frontend.options.timeouts.request, stream.peek(&mut first)) => peeked,
        _ = closing.wait_for(|is_closing| *is_closing) => return None,
    };
    matches!(peeked, Ok(Ok(1))).then_some(first[0])
}

/// Serves the requests of a connection until either side closes it.
async fn serve_requests(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    client: Arc<Client>,
    shutdown_watcher: Watcher,
    etcd: &Arc<Etcd>,
) {
    let options = &etcd.frontend.options;
    let mut closing = etcd.closing.subscribe();
    let socket = tokio::select! {
        socket = timeout(options.timeouts.request, Socket::detect(stream)) => socket,
        _ = closing.wait_for(|is_closing| *is_closing) => return,
    };
    let Ok(Ok(socket)) = socket else { return };
    let serving = async {
        if socket.is_http2 {
            return http2::serve(socket, &client, etcd, drain_requested(&client, etcd)).await;
        }
        let mut builder = http1::Builder::new();
        builder.timer(TokioTimer::new()).header_read_timeout(options.timeouts.request);
        builder.max_buf_size(
            options.limits.max_header_bytes + 4 * etcd.frontend.gateway.memory.buffer_bytes(),
        );
        let service = service_fn(|request: Request<Incoming>| {
            let request = request.map(RequestBody::Http1);
            // Boxed, so that the future is freed when the response begins. A response may last for days.
            let response =
                Box::pin(route::serve(request, Instant::now(), client.clone(), etcd.clone()));
            let (busy, client) = (client.begin_request(), client.clone());
            async move {
                let mut response = response.await;
                if client.connection.as_ref().is_some_and(ConnectionHandle::should_give_way) {
                    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
                }
                let keeping_busy = move |error| {
                    let _busy = &busy;
                    error
                };
                Ok::<_, Infallible>(response.map(|body| body.map_err(keeping_busy)))
            }
        });
        let connection =
            builder.serve_connection(TokioIo::new(CoalescingWriter::new(socket)), service);
        let mut connection = pin!(connection);
        // Connection errors are ignored, because they affect only this client.
        tokio::select! {
            biased;
            _ = connection.as_mut() => return,
            () = drain_requested(&client, etcd) => connection.as_mut().graceful_shutdown(),
        }
        let _ = connection.await;
    };
    tokio::select! {
        () = serving => {}
        () = client.disconnect.notified() => {}
    }
    // A stopping server waits until every connection has dropped its `shutdown_watcher`.
    drop(shutdown_watcher);
}

/// Resolves when a connection should accept no new calls: the node drains, the server is stopping, the connection must make room,
/// or the client certificate is no longer valid. Running streams continue, and the client opens another connection for new calls.
async fn drain_requested(client: &Client, etcd: &Etcd) {
    let mut closing = etcd.closing.subscribe();
    let invalidated = async {
        match &client.certificate {
            Some(certificate) => certificate.invalidated(&etcd.frontend).await,
            None => std::future::pending().await,
        }
    };
    let evicted = async {
        match &client.connection {
            Some(connection) => connection.until_evicted().await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        _ = closing.wait_for(|is_closing| *is_closing) => {}
        () = evicted => {}
        () = client.reconnect.notified() => {}
        () = invalidated => {}
    }
}
