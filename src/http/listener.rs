//! The HTTP server's sockets and connections.
//!
//! actix-server allows each worker a fixed number of connections, its *slots*, and cannot share a budget with the etcd
//! API. Here a connection occupies a slot only until it is admitted, and then continues as a task of its own. The slots
//! thus bound the connections that are accepted and not read yet.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix_http::{HttpService, Protocol};
use actix_service::{IntoServiceFactory, ServiceFactoryExt, fn_factory, fn_service, map_config};
use actix_web::dev::{AppConfig, Extensions, Server, Service, ServiceFactory};
use actix_web::rt::net::TcpStream;
use actix_web::{App, HttpRequest, rt, web};
use tokio::sync::{Mutex, watch};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;

use super::protocol::connection::Connection;
use super::{State, configure, wrong_port};
use crate::frontend::connections::{Api, ConnectionHandle, ConnectionLimit};
use crate::frontend::protected_mode::{Exposure, Restrictions};
use crate::frontend::tls::{self, ClientTls, ClientVerifier};
use crate::memory::BoundedSocket;
use crate::metrics::InFlight;
use crate::{platform, threads};

/// The time for which an unread request body is drained after the response, so that the client can read the response. A
/// client that is still sending after that sees a reset.
const LINGER: Duration = Duration::from_secs(5);

/// The most by which the cached clock of actix-http is behind. The deadline for a request's headers counts from that clock.
const MAX_CLOCK_LAG: Duration = Duration::from_millis(500);

/// An address that no machine has.
const UNKNOWN_CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::BROADCAST);

/// The workers have one slot for this many permitted connections. The binary reserves the descriptors for them.
pub const CONNECTIONS_PER_SLOT: usize = 64;

/// A bound listening socket.
pub struct Socket {
    pub listener: TcpListener,
    /// The TLS configuration, if the socket serves HTTPS.
    pub tls: Option<ClientTls>,
    pub exposure: Exposure,
}

/// A TCP stream, with or without TLS.
type Transport = Either<BoundedSocket, Box<TlsStream<BoundedSocket>>>;

/// A connection in the form that actix-http serves.
type Opened = (Connection<Transport>, Protocol, Option<SocketAddr>);

/// The address of the socket that accepted a connection.
struct ListenAddress(SocketAddr);

/// The state that the connections of one socket share, on all workers.
struct Port {
    state: web::Data<State>,
    address: SocketAddr,
    exposure: Exposure,
    tls: Option<(TlsAcceptor, Arc<ClientVerifier>)>,
    limit: Arc<ConnectionLimit>,
    wrong_port: wrong_port::Detector,
}

impl Port {
    /// Returns the memory of one connection.
    fn cost_bytes(&self) -> usize {
        let costs = self.state.admission.clients.costs;
        costs.http_connection + if self.tls.is_some() { costs.tls } else { 0 }
    }

    /// Prepares a new connection for its requests. Returns `None` if its TLS handshake fails.
    async fn open(&self, socket: BoundedSocket, handle: ConnectionHandle) -> Option<Opened> {
        // If the connection is already closed, its first read detects that.
        let _ = socket.tcp().set_nodelay(true);
        let client = socket.tcp().peer_addr().ok();
        let transport = match &self.tls {
            None => {
                self.wrong_port.check(socket.tcp());
                Either::Left(socket)
            }
            Some((acceptor, _)) => {
                let handshake = Box::pin(timeout(tls::HANDSHAKE_TIMEOUT, acceptor.accept(socket)));
                Either::Right(Box::new(handshake.await.ok()?.ok()?))
            }
        };
        let (memory, clients) = (&self.state.gateway.memory, self.state.admission.clients.clone());
        Some((Connection::new(transport, handle, memory, clients), Protocol::Http1, client))
    }

    /// Records what the requests of a connection need to know about it.
    fn describe(&self, connection: &Connection<Transport>, extensions: &mut Extensions) {
        let socket = match &connection.stream {
            Either::Left(socket) => socket,
            Either::Right(stream) => stream.get_ref().0,
        };
        // A client that has already disconnected has no address, and counts as remote.
        let client = socket.tcp().peer_addr().map_or(UNKNOWN_CLIENT, |address| address.ip());
        extensions.insert(Restrictions::of(client, self.exposure, &self.state.options));
        extensions.insert(InFlight::new(&self.state.metrics.http_connections));
        extensions.insert(ListenAddress(self.address));
        extensions.insert(connection.control.clone());
        if let (Either::Right(stream), Some((_, verifier))) = (&connection.stream, &self.tls)
            && let Some(certificate) =
                tls::certificate_of(stream.get_ref().1.peer_certificates(), verifier)
        {
            extensions.insert(certificate);
        }
    }
}

/// Creates a server on these sockets.
///
/// The server runs in an actix system while the returned future is polled, and handles no signals. Stop it through its
/// handle (`Server::handle`, then `stop(true)`): it stops accepting, closes idle connections, gives requests in flight
/// `timeouts.shutdown` to finish, and exits. Those requests need the node, so stop the server before the node.
pub fn server(state: State, sockets: Vec<Socket>, workers: usize) -> io::Result<Server> {
    let limit = ConnectionLimit::new(Api::Http, &state, state.options.limits.max_connections);
    let (state, workers) = (web::Data::new(state), workers.max(1));
    let waiting_slots = (limit.capacity() / CONNECTIONS_PER_SLOT / workers).max(1);
    let mut server = Server::build()
        .workers(workers)
        // Each socket needs one more slot for `Connections::shutdown_guard`.
        .max_concurrent_connections(waiting_slots + sockets.len())
        .shutdown_timeout(state.options.timeouts.shutdown.as_secs().max(1))
        .disable_signals();
    for Socket { listener, tls, exposure } in sockets {
        platform::set_stall_timeout(&listener, state.options.stall_timeout)?;
        state.admission.clients.sockets.prepare(&listener)?;
        let tls = tls.map(|ClientTls { mut config, judge }| {
            config.alpn_protocols.insert(0, b"http/1.1".to_vec());
            (TlsAcceptor::from(Arc::new(config)), judge)
        });
        let (state, limit, address) = (state.clone(), limit.clone(), listener.local_addr()?);
        let wrong_port = wrong_port::Detector::default();
        let port = Arc::new(Port { state, address, exposure, tls, limit, wrong_port });
        let signal = server.graceful_shutdown_signal();
        let shutdown = move || {
            let signal = signal.clone();
            async move { signal.notified().await }
        };
        server = server.listen(address.to_string(), listener, move || {
            threads::name(c"http");
            limited(http_service(port.clone(), shutdown.clone()), port.clone())
        })?;
    }
    Ok(server.run())
}

/// Creates the service for the connections of one socket on one worker.
fn http_service<F: Future<Output = ()> + 'static>(
    port: Arc<Port>,
    shutdown: impl Fn() -> F + 'static,
) -> impl ServiceFactory<Opened, Config = ()> + 'static {
    let state = port.state.clone();
    let app = App::new().configure(configure(state.clone())).into_factory();
    let drain = state.drain.clone();
    HttpService::build()
        .h1_write_buffer_size(state.gateway.memory.buffer_bytes())
        .graceful_shutdown_signal(move || {
            let (shutdown, drain) = (shutdown(), drain.clone());
            async move {
                tokio::select! {
                    biased;
                    () = shutdown => {}
                    () = drain.until_idle_connections_end() => {}
                }
            }
        })
        .keep_alive(state.options.keep_alive)
        .client_request_timeout(state.options.timeouts.request.saturating_add(MAX_CLOCK_LAG))
        .client_disconnect_timeout(LINGER)
        // Treat a half-closed connection as closed. Only a write could distinguish a client that has disconnected
        // from one that is still reading, so a disconnected watcher would otherwise hold its permit until the second
        // heartbeat.
        .h1_allow_half_closed(false)
        .on_connect_ext(move |connection, extensions| port.describe(connection, extensions))
        .finish(map_config(app.map_err(|error| error.error_response()), |()| AppConfig::default()))
}

/// Returns the address of the socket on which a request arrived. A caller of [`configure`] may run its own server.
pub(super) fn listen_address(request: &HttpRequest) -> SocketAddr {
    match request.conn_data() {
        Some(ListenAddress(address)) => *address,
        None => request.app_config().local_addr(),
    }
}

/// Returns the restrictions of a request's connection.
pub(super) fn restrictions(request: &HttpRequest, state: &State) -> Restrictions {
    let on_own_server = || {
        let client = request.peer_addr()?.ip();
        Some(Restrictions::of(client, Exposure::default(), &state.options))
    };
    request.conn_data().copied().or_else(on_own_server).unwrap_or_default()
}

/// Subjects the services of `factory` to the connection limit.
fn limited<F>(factory: F, port: Arc<Port>) -> impl ServiceFactory<TcpStream, Config = ()>
where
    F: ServiceFactory<Opened, Config = ()> + 'static,
{
    fn_factory(move || {
        let (service, port) = (factory.new_service(()), port.clone());
        async move {
            let connections = Rc::new(Connections {
                service: service.await?,
                port,
                open: watch::Sender::new(()),
                shutdown_guard: Mutex::new(()),
            });
            Ok::<_, F::InitError>(fn_service(move |stream| connections.clone().admit(stream)))
        }
    })
}

/// The connections of one socket on one worker.
struct Connections<S> {
    service: S,
    port: Arc<Port>,
    /// Each open connection holds a receiver.
    open: watch::Sender<()>,
    /// A graceful shutdown waits only for occupied slots. The holder keeps its slot until all connections have ended.
    shutdown_guard: Mutex<()>,
}

impl<S: Service<Opened> + 'static> Connections<S> {
    /// Starts to serve a connection once the limit allows it. Returning frees the slot.
    async fn admit(self: Rc<Self>, stream: TcpStream) -> io::Result<()> {
        let socket = self.port.state.admission.clients.sockets.bound(stream);
        let admitted = self.port.limit.admit(self.port.cost_bytes()).await;
        let (connections, handle) = (self.clone(), admitted.handle.clone());
        let open = self.open.subscribe();
        let serving = Box::pin(async move {
            let _open = open;
            let opened = Box::pin(connections.port.open(socket, handle)).await?;
            // An error affects only this client.
            connections.service.call(opened).await.ok()
        });
        rt::spawn(admitted.serve(serving, Duration::ZERO));
        if let Ok(_guard) = self.shutdown_guard.try_lock() {
            self.open.closed().await;
        }
        Ok(())
    }
}
