//! The HTTP server's sockets and connections.
//!
//! actix-server allows each worker a fixed number of connections, its *slots*, and cannot share a budget with the etcd
//! API. Here a connection occupies a slot only until it has its permit, and then continues as a task of its own. The
//! slots thus bound the connections that are accepted beyond the budget.

use std::future::ready;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix_http::{HttpService, Protocol};
use actix_service::{IntoServiceFactory, ServiceFactoryExt, fn_factory, fn_service, map_config};
use actix_tls::accept::rustls_0_23::{Acceptor, TlsStream};
use actix_web::dev::{AppConfig, Extensions, Server, Service, ServiceFactory};
use actix_web::rt::net::TcpStream;
use actix_web::{App, HttpRequest, rt, web};
use tokio::sync::{Mutex, watch};

use super::protocol::connection::Connection;
use super::{State, configure, wrong_port};
use crate::frontend::connections::ConnectionLimit;
use crate::frontend::protected_mode::{Exposure, Restrictions};
use crate::frontend::tls::{self, ClientTls};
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
trait Transport {
    fn tcp(&self) -> &TcpStream;
}

impl Transport for TcpStream {
    fn tcp(&self) -> &TcpStream {
        self
    }
}

impl Transport for TlsStream<TcpStream> {
    fn tcp(&self) -> &TcpStream {
        self.get_ref().0
    }
}

/// The address of the socket that accepted a connection.
struct ListenAddress(SocketAddr);

/// Creates the service for the connections of one socket on one worker, whose streams have the type `$stream`. It is a macro
/// because the type of that service cannot be named.
macro_rules! http_service {
    ($stream:ty, $state:expr, $address:expr, $exposure:expr, $shutdown:expr, $on_connect:expr) => {{
        threads::name(c"http");
        let (metrics, shutdown, on_connect) = ($state.metrics.clone(), $shutdown.clone(), $on_connect);
        let app = App::new().configure(configure($state.clone())).into_factory();
        let (memory, clients) = ($state.gateway.memory, $state.admission.clients.clone());
        let (drain, shared) = ($state.drain.clone(), $state.clone());
        let service = HttpService::build()
            .h1_write_buffer_size(memory.buffer_bytes())
            .graceful_shutdown_signal(move || {
                let (shutdown, drain) = (shutdown.clone(), drain.clone());
                async move {
                    tokio::select! {
                        biased;
                        () = shutdown.notified() => {}
                        () = drain.until_idle_connections_end() => {}
                    }
                }
            })
            .keep_alive($state.options.keep_alive)
            .client_request_timeout($state.options.timeouts.request.saturating_add(MAX_CLOCK_LAG))
            .client_disconnect_timeout(LINGER)
            // Treat a half-closed connection as closed. Only a write could distinguish a client that has disconnected
            // from one that is still reading, so a disconnected watcher would otherwise hold its permit until the second
            // heartbeat.
            .h1_allow_half_closed(false)
            .on_connect_ext(move |connection: &Connection<$stream>, extensions| {
                extensions.insert(InFlight::new(&metrics.http_connections));
                extensions.insert(ListenAddress($address));
                // A client that has already disconnected has no address, and counts as remote.
                let client = connection.stream.tcp().peer_addr().map_or(UNKNOWN_CLIENT, |it| it.ip());
                extensions.insert(Restrictions::of(client, $exposure, &shared.options));
                extensions.insert(connection.control.clone());
                on_connect(&connection.stream, extensions);
            })
            .finish(map_config(app.map_err(|error| error.error_response()), |()| AppConfig::default()));
        let prepare = move |stream: $stream| {
            // If the connection is already closed, its first read detects that.
            let _ = stream.tcp().set_nodelay(true);
            let peer = stream.tcp().peer_addr().ok();
            let connection = Connection::new(stream, &memory, clients.clone());
            ready(Ok((connection, Protocol::Http1, peer)))
        };
        fn_service(prepare).and_then(service)
    }};
}

/// Creates a server on these sockets.
///
/// The server runs in an actix system while the returned future is polled, and handles no signals. Stop it through its
/// handle (`Server::handle`, then `stop(true)`): it stops accepting, closes idle connections, gives requests in flight
/// `timeouts.shutdown` to finish, and exits. Those requests need the node, so stop the server before the node.
pub fn server(state: State, sockets: Vec<Socket>, workers: usize) -> io::Result<Server> {
    let limit = Arc::new(ConnectionLimit::of_api(&state, state.options.limits.max_connections));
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
        platform::limit_unsent_bytes(&listener, state.gateway.memory.unsent_bytes())?;
        let costs = state.admission.clients.costs;
        let cost_bytes = costs.http_connection + if tls.is_some() { costs.tls } else { 0 };
        let (state, limit, address) = (state.clone(), limit.clone(), listener.local_addr()?);
        let shutdown = server.graceful_shutdown_signal();
        let wrong_port = Arc::new(wrong_port::Detector::default());
        server = match tls {
            None => server.listen(address.to_string(), listener, move || {
                let wrong_port = wrong_port.clone();
                let on_connect =
                    move |stream: &TcpStream, _: &mut Extensions| wrong_port.check(stream);
                let service =
                    http_service!(TcpStream, state, address, exposure, shutdown, on_connect);
                limited(service, limit.clone(), cost_bytes)
            }),
            Some(tls) => server.listen(address.to_string(), listener, move || {
                let ClientTls { mut config, judge: verifier } = tls.clone();
                let on_connect =
                    move |stream: &TlsStream<TcpStream>, extensions: &mut Extensions| {
                        let chain = stream.get_ref().1.peer_certificates();
                        if let Some(certificate) = tls::certificate_of(chain, &verifier) {
                            extensions.insert(certificate);
                        }
                    };
                config.alpn_protocols.insert(0, b"http/1.1".to_vec());
                let mut acceptor = Acceptor::new(config);
                acceptor.set_handshake_timeout(tls::HANDSHAKE_TIMEOUT);
                let service = http_service!(
                    TlsStream<TcpStream>,
                    state,
                    address,
                    exposure,
                    shutdown,
                    on_connect
                );
                limited(
                    acceptor.map_err(drop).and_then(service.map_err(drop)),
                    limit.clone(),
                    cost_bytes,
                )
            }),
        }?;
    }
    Ok(server.run())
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

/// Subjects the services of `factory` to the connection limit, in which each takes `cost_bytes` of memory.
fn limited<F>(
    factory: F,
    limit: Arc<ConnectionLimit>,
    cost_bytes: usize,
) -> impl ServiceFactory<TcpStream, Config = ()>
where
    F: ServiceFactory<TcpStream, Config = ()> + 'static,
{
    fn_factory(move || {
        let (service, limit) = (factory.new_service(()), limit.clone());
        async move {
            let connections = Rc::new(Connections {
                service: service.await?,
                limit,
                cost_bytes,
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
    limit: Arc<ConnectionLimit>,
    cost_bytes: usize,
    /// Each open connection holds a receiver.
    open: watch::Sender<()>,
    /// A graceful shutdown waits only for occupied slots. The holder keeps its slot until all connections have ended.
    shutdown_guard: Mutex<()>,
}

impl<S: Service<TcpStream> + 'static> Connections<S> {
    /// Starts to serve a connection once the limit allows it. Returning frees the slot.
    async fn admit(self: Rc<Self>, stream: TcpStream) -> io::Result<()> {
        let held = (self.limit.acquire(self.cost_bytes).await, self.open.subscribe());
        let serving = Box::pin(self.service.call(stream));
        rt::spawn(async move {
            // An error affects only this client.
            let _ = serving.await;
            drop(held);
        });
        if let Ok(_guard) = self.shutdown_guard.try_lock() {
            self.open.closed().await;
        }
        Ok(())
    }
}
