//! Clients that guess passwords, as fast as they are answered.
//!
//! Each has a name and an address of its own, all of them on this machine: a node counts wrong passwords by both.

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

/// They guess until this is dropped.
pub struct Guessers(JoinSet<ClientError>);

impl Guessers {
    /// Begins to guess at a node that was started here. A token before its address is left out.
    pub async fn begin(address: &str) -> Result<Guessers, ClusterError> {
        let address = address.rsplit('@').next().unwrap_or(address);
        let mut tasks = JoinSet::new();
        for number in 1..=GUESSERS {
            let stream = connect(Ipv4Addr::new(127, 0, 1, number), address).await;
            let stream = stream.map_err(ClusterError::io("connect a client that guesses"))?;
            tasks.spawn_local(guess(HttpClient::over(Box::new(stream), address), number));
        }
        Ok(Guessers(tasks))
    }

    /// Fails if one of them got another answer than a refusal.
    pub fn end(mut self) -> Result<(), ClusterError> {
        match self.0.try_join_next() {
            None => Ok(()),
            Some(Err(panicked)) => std::panic::resume_unwind(panicked.into_panic()),
            Some(Ok(source)) => Err(ClusterError::Request {
                system: System::Guessed,
                doing: "guessing a password for",
                key: "(none)".into(),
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
        match client.page("/whoami").await {
            Ok(answer) if matches!(answer.status, 401 | 429) => {}
            Ok(answer) => return client.refused(answer),
            Err(error) => return error,
        }
    }
}
