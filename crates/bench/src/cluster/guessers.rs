//! Clients that guess passwords in a closed loop.
//!
//! Each has its own user name and loopback source address, because a node limits failed logins by both.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use base64::Engine;
use conuredb::api::item::BASE64;
use tokio::net::{TcpSocket, TcpStream};
use tokio::task::JoinSet;

use super::args::System;
use super::error::{ClientError, ClusterError};
use super::http::HttpClient;

const GUESSERS: u8 = 100;

/// The guessing clients, which run until this is dropped.
pub struct PasswordGuessers(JoinSet<ClientError>);

impl PasswordGuessers {
    /// Starts guessing at a node that this run started. A token in `address` is ignored.
    pub async fn start(address: &str) -> Result<PasswordGuessers, ClusterError> {
        let address = address.rsplit('@').next().unwrap_or(address);
        let mut tasks = JoinSet::new();
        for number in 1..=GUESSERS {
            let stream = connect(Ipv4Addr::new(127, 0, 1, number), address).await;
            let stream = stream.map_err(ClusterError::io("connect a password-guessing client"))?;
            tasks.spawn_local(guess(HttpClient::from_stream(Box::new(stream), address), number));
        }
        Ok(PasswordGuessers(tasks))
    }

    /// Stops the clients. Fails if any got a result other than 401 or 429.
    pub fn finish(mut self) -> Result<(), ClusterError> {
        match self.0.try_join_next() {
            None => Ok(()),
            Some(Err(join_error)) => std::panic::resume_unwind(join_error.into_panic()),
            Some(Ok(source)) => Err(ClusterError::Request {
                system: System::AuthUnderPasswordGuessing,
                operation: "guessing a password",
                key: None,
                source,
            }),
        }
    }
}

async fn connect(from: Ipv4Addr, to: &str) -> io::Result<TcpStream> {
    let socket = TcpSocket::new_v4()?;
    socket.bind(SocketAddr::from((from, 0)))?;
    socket.connect(to.parse().map_err(io::Error::other)?).await
}

async fn guess(mut client: HttpClient, number: u8) -> ClientError {
    let mut guesses = 0_u64;
    loop {
        guesses += 1;
        client.authorize(&format!("Basic {}", BASE64.encode(format!("user{number}:{guesses}"))));
        match client.fetch("/whoami").await {
            Ok(response) if matches!(response.status, 401 | 429) => {}
            Ok(response) => return client.unexpected_response(response),
            Err(error) => return error,
        }
    }
}
