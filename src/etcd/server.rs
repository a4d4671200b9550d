//! The listener, its connections, and how they end.
//!
//! Each connection is a task on one of the [`Workers`]. The node's actors are asked from any thread.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use hyper_util::server::graceful::{GracefulShutdown, Watcher};
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::time::{Instant, sleep, timeout};

use super::Etcd;
use super::authority::Mended;
use super::gathered::Gathered;
use super::requests::Requests;
use super::route::{self, Client};
use super::stream::miss_leader;
use super::workers::{Dispatcher, Workers};
use crate::frontend::tls::{HANDSHAKE_TIMEOUT, certificate_of};
use crate::metrics::InFlight;

/// Streams of a connection. A Go client puts all that it asks and watches on one.
const MAX_STREAMS: u32 = 10_000;

/// Streams that a client may open and give up before they are looked at: programs cancel many at a time.
const MAX_PENDING_RESETS: usize = 1_024;

/// What a connection of TLS begins with. One of HTTP begins with a letter.
const TLS_HANDSHAKE: u8 = 0x16;

/// Pause after a connection could not be accepted, since the process has no more files to open.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A running server. Dropped, it ends at once.
pub struct Server {
    _workers: Workers,
    stop: Option<oneshot::Sender<()>>,
    ended: oneshot::Receiver<()>,
}

impl Server {
    /// Serves a socket that is bound already, on so many threads.
    pub fn start(etcd: Etcd, socket: std::net::TcpListener, threads: usize) -> io::Result<Server> {
        // Accepted connections have it from the listener. It cuts clients that are gone without a word.
        let stall_timeout = etcd.frontend.options.stall_timeout;
        SockRef::from(&socket).set_tcp_user_timeout(Some(stall_timeout))?;
        socket.set_nonblocking(true)?;
        let workers = Workers::start(threads)?;
        let listener = {
            let _inside = workers.first().enter();
            TcpListener::from_std(socket)?
        };
        let (stop, stopped) = oneshot::channel();
        let (end, ended) = oneshot::channel();
        let dispatcher = workers.dispatcher();
        workers.first().spawn(async move {
            run(Arc::new(etcd), listener, dispatcher, stopped).await;
            let _ = end.send(());
        });
        Ok(Server { _workers: workers, stop: Some(stop), ended })
    }

    /// Takes no more connections, tells clients to go elsewhere, and answers what was asked within the time for a shutdown.
    pub async fn stop(mut self) {
        drop(self.stop.take());
        let _ = (&mut self.ended).await;
    }
}

async fn run(
    etcd: Arc<Etcd>,
    listener: TcpListener,
    dispatcher: Dispatcher,
    mut stopped: oneshot::Receiver<()>,
) {
    let timeouts = &etcd.frontend.options.timeouts;
    let most = etcd.options.max_connections.clamp(1, Semaphore::MAX_PERMITS);
    let places = Arc::new(Semaphore::new(most));
    let connections = GracefulShutdown::new();
    // Those that have said nothing yet.
    let mut silent = FuturesUnordered::new();
    let mut missing_leader = pin!(miss_leader(&etcd));
    loop {
        let accepted = async {
            let place = places.clone().acquire_owned().await;
            (listener.accept().await, place)
        };
        tokio::select! {
            _ = &mut stopped => break,
            () = &mut missing_leader => {}
            (accepted, place) = accepted => match accepted {
                Ok((stream, from)) => silent.push(timeout(timeouts.request, async move {
                    stream.readable().await?;
                    // The worker's own runtime is to poll it.
                    stream.into_std().map(|stream| (stream, from, place))
                })),
                Err(_) => sleep(ACCEPT_PAUSE).await,
            },
            Some(spoken) = silent.next() => if let Ok(Ok((stream, from, place))) = spoken {
                let serving = serve(etcd.clone(), stream, from, connections.watcher());
                dispatcher.spawn(async move {
                    serving.await;
                    drop(place);
                });
            },
        }
    }
    drop((listener, silent));
    etcd.closing.send_replace(true);
    let _ = timeout(timeouts.shutdown, connections.shutdown()).await;
}

async fn serve(
    etcd: Arc<Etcd>,
    stream: std::net::TcpStream,
    address: SocketAddr,
    watcher: Watcher,
) {
    let Ok(stream) = TcpStream::from_std(stream) else { return };
    let _counted = InFlight::new(&etcd.frontend.metrics.http_connections);
    // Replies are small and waited for. A connection that is gone already ends below.
    let _ = stream.set_nodelay(true);
    let client = |certificate, is_exposed| {
        Arc::new(Client { address, certificate, is_exposed, cut: Notify::new() })
    };
    let Some((acceptor, judge)) = &etcd.tls else {
        return converse(stream, client(None, false), watcher, &etcd).await;
    };
    let mut first = [0];
    if !matches!(stream.peek(&mut first).await, Ok(1)) {
        return;
    }
    if first[0] != TLS_HANDSHAKE {
        let is_exposed = !address.ip().to_canonical().is_loopback();
        return converse(stream, client(None, is_exposed), watcher, &etcd).await;
    }
    if let Ok(Ok(stream)) = timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await {
        let certificate = certificate_of(stream.get_ref().1.peer_certificates(), judge);
        converse(stream, client(certificate, false), watcher, &etcd).await;
    }
}

/// Answers what comes on a connection, until either side ends it.
async fn converse(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    client: Arc<Client>,
    watcher: Watcher,
    etcd: &Arc<Etcd>,
) {
    let options = &etcd.frontend.options;
    let requests = Requests::default();
    let mut builder = Builder::new(requests.clone());
    builder.http1().timer(TokioTimer::new()).header_read_timeout(options.timeouts.request);
    builder
        .http2()
        .timer(TokioTimer::new())
        .auto_date_header(false)
        .max_concurrent_streams(MAX_STREAMS)
        .max_pending_accept_reset_streams(MAX_PENDING_RESETS)
        .max_header_list_size(u32::try_from(options.limits.max_header_bytes).unwrap_or(u32::MAX))
        .keep_alive_interval(options.keep_alive)
        .keep_alive_timeout(options.stall_timeout);
    let answer = service_fn(|request| {
        // In a box, it is gone when the reply begins, which may go on for days.
        let answered =
            Box::pin(route::serve(request, Instant::now(), client.clone(), etcd.clone()));
        async { Ok::<_, Infallible>(answered.await) }
    });
    let connection = watcher
        .watch(builder.serve_connection(TokioIo::new(Gathered::new(Mended::new(stream))), answer));
    tokio::select! {
        // What broke it is the client's business.
        () = requests.serve(connection) => {}
        () = client.cut.notified() => {}
    }
}
