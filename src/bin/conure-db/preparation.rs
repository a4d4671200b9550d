//! Long work on a data directory before its node starts. Probes are answered meanwhile, so that a supervisor does not
//! restart the process.

use std::io;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use actix_web::dev::Server;
use actix_web::{App, HttpResponse, HttpServer, web};
use bytesize::ByteSize;
use conure_storage::storage::disk::Disk;
use conure_storage::storage::encryption::{Keyring, Rekey};
use conuredb::http::Socket;
use serde_json::json;
use tokio::sync::{oneshot, watch};

/// The time for which connections wait for a starting node. Most starts are shorter, and then refuse no request.
const QUICK_START: Duration = Duration::from_millis(750);

/// Answers probes while a node verifies and replays its log. It has its own thread, because that work blocks the main one.
pub struct ReplayProbes {
    /// Dropped to stop the thread.
    running: mpsc::Sender<()>,
    stopped: oneshot::Receiver<()>,
}

impl ReplayProbes {
    pub fn start(sockets: Vec<Socket>) -> ReplayProbes {
        let ((running, stop), (has_stopped, stopped)) = (mpsc::channel(), oneshot::channel());
        std::thread::spawn(move || {
            if stop.recv_timeout(QUICK_START) == Err(mpsc::RecvTimeoutError::Timeout) {
                let reason = watch::channel("replaying its log".to_owned()).1;
                let until_stop = async { tokio::task::spawn_blocking(move || stop.recv()).await };
                if let Err(error) =
                    actix::System::new().block_on(answering_probes(&sockets, reason, until_stop))
                {
                    log::warn!("failed to answer probes during the replay: {error}");
                }
            }
            drop(sockets);
            let _ = has_stopped.send(());
        });
        ReplayProbes { running, stopped }
    }

    /// Returns once the sockets are free for the node's own servers.
    pub async fn stop(self) {
        drop(self.running);
        let _ = self.stopped.await;
    }
}

/// Brings a directory under the current key, and returns the disk on which its node runs.
pub async fn rekey(rekey: Rekey, keys: &Keyring, sockets: &[Socket]) -> io::Result<Arc<dyn Disk>> {
    if rekey.bytes() == 0 {
        return rekey.run();
    }
    let reason = match (keys.current_id(), ByteSize(rekey.bytes())) {
        (Some(id), size) => format!("encrypting {size} of data files with key {id}"),
        (None, size) => format!("decrypting {size} of data files"),
    };
    log::info!("{reason}");
    let work = tokio::task::spawn_blocking(|| rekey.run());
    answering_probes(sockets, watch::channel(reason).1, work).await??
}

/// Answers `/livez` with 200, and other requests with 503 and `reason`, until `work` is done.
pub async fn answering_probes<T>(
    sockets: &[Socket],
    reason: watch::Receiver<String>,
    work: impl Future<Output = T>,
) -> io::Result<T> {
    if sockets.is_empty() {
        return Ok(work.await);
    }
    let server = probe_server(sockets, reason)?;
    let (handle, task) = (server.handle(), actix::spawn(server));
    let result = work.await;
    handle.stop(true).await;
    task.await?.map(|()| result)
}

fn probe_server(sockets: &[Socket], reason: watch::Receiver<String>) -> io::Result<Server> {
    let not_ready = move || {
        let problem = json!({
            "status": 503, "code": "not_ready", "title": "Service Unavailable", "retryable": true, "applied": "no",
            "detail": format!("this node is starting: {}", *reason.borrow()),
        });
        let mut response = HttpResponse::ServiceUnavailable();
        response.content_type("application/problem+json").insert_header(("retry-after", 1));
        std::future::ready(response.json(problem))
    };
    let app = move || {
        App::new()
            .route("/livez", web::get().to(async || "ok\n"))
            .default_service(web::to(not_ready.clone()))
    };
    let mut server =
        HttpServer::new(app).workers(1).keep_alive(None).shutdown_timeout(1).disable_signals();
    for Socket { listener, tls, .. } in sockets {
        server = match tls {
            Some(tls) => server.listen_rustls_0_23(listener.try_clone()?, tls.config.clone())?,
            None => server.listen(listener.try_clone()?)?,
        };
    }
    Ok(server.run())
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[tokio::test]
    async fn probes_are_answered_while_the_starting_thread_blocks() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let probes = ReplayProbes::start(vec![Socket {
            listener: listener.try_clone().unwrap(),
            tls: None,
            exposure: Default::default(),
        }]);
        for (path, expected) in [("/livez", "200 OK"), ("/readyz", "replaying its log")] {
            let (mut stream, mut response) =
                (TcpStream::connect(listener.local_addr().unwrap()).unwrap(), String::new());
            stream.set_read_timeout(Some(Duration::from_mins(1))).unwrap();
            stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).unwrap();
            stream.read_to_string(&mut response).unwrap();
            assert!(response.contains(expected), "{response}");
        }
        probes.stop().await;
    }
}
