//! Long work on a data directory before its node starts. Probes are answered meanwhile, so that a supervisor does not
//! restart the process.

use std::io;
use std::sync::Arc;

use actix_web::dev::Server;
use actix_web::{App, HttpResponse, HttpServer, web};
use conuredb::http::Socket;
use conuredb::storage::disk::Disk;
use conuredb::storage::encryption::{Keyring, Rekey};
use serde_json::json;
use tokio::sync::watch;

use crate::offline::format_size;

/// Brings a directory under the current key, and returns the disk on which its node runs.
pub async fn rekey(rekey: Rekey, keys: &Keyring, sockets: &[Socket]) -> io::Result<Arc<dyn Disk>> {
    if rekey.bytes() == 0 {
        return rekey.run();
    }
    let reason = match (keys.current_id(), format_size(rekey.bytes())) {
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
    for Socket { listener, tls } in sockets {
        server = match tls {
            Some(tls) => server.listen_rustls_0_23(listener.try_clone()?, tls.config.clone())?,
            None => server.listen(listener.try_clone()?)?,
        };
    }
    Ok(server.run())
}
