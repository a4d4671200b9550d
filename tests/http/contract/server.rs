//! A server on a real socket, and requests to it.

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;

use actix_web::dev::ServerHandle;
use conuredb::frontend::Frontend;
use conuredb::http::{self, HttpOptions, Socket, State};
use conuredb::metrics::Metrics;

use crate::harness::fake::Fake;
pub use crate::harness::raw_http::{Client, Reply, request};

/// A server and its fake node. Both stop when the test finishes.
pub struct Server {
    pub fake: Arc<Fake>,
    pub metrics: Arc<Metrics>,
    pub address: SocketAddr,
    pub handle: ServerHandle,
    /// Whether responses are validated against the OpenAPI document.
    is_checked: bool,
}

impl Server {
    pub fn start() -> Server {
        Server::with_options(HttpOptions::default())
    }

    pub fn with_options(options: HttpOptions) -> Server {
        let fake = Fake::new();
        Server::with_fake(fake, options)
    }

    /// Starts another server on the same node, as after a restart.
    pub fn with_fake(fake: Arc<Fake>, options: HttpOptions) -> Server {
        let metrics = Arc::new(Metrics::new("test"));
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let state =
            State::new(Arc::new(Frontend::new(fake.gateway(), metrics.clone(), options)), None);
        let server = http::server(
            state,
            vec![Socket { listener, tls: None, exposure: Default::default() }],
            1,
        )
        .unwrap();
        let handle = server.handle();
        actix_web::rt::spawn(server);
        Server { fake, metrics, address, handle, is_checked: true }
    }

    /// Starts a server whose responses are not validated, so that the fake may return errors that a real node would
    /// not.
    pub fn unchecked() -> Server {
        Server { is_checked: false, ..Server::start() }
    }

    pub async fn connect(&self) -> Client {
        match self.is_checked {
            true => Client::connect(self.address).await,
            false => Client::unchecked(self.address).await,
        }
    }

    /// Sends one request without a body on a new connection.
    pub async fn call(&self, method: &str, target: &str) -> Reply {
        self.request(method, target, &[], None).await
    }

    pub async fn get(&self, target: &str) -> Reply {
        self.call("GET", target).await
    }

    pub async fn put(&self, target: &str, body: &[u8]) -> Reply {
        self.request("PUT", target, &[], Some(body)).await
    }

    pub async fn request(
        &self,
        method: &str,
        target: &str,
        headers: &[&str],
        body: Option<&[u8]>,
    ) -> Reply {
        let mut client = self.connect().await;
        client.send(&request(method, target, headers, body)).await;
        client.reply_to(method).await
    }
}
