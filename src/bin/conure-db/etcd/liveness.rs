//! The health check of the container image. It cannot know a member's URLs and has no client certificate, so the member
//! answers it on an abstract Unix socket, which needs no writable directory.

use std::io::{self, Read};
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::process::ExitCode;
use std::time::Duration;

use conure_base::platform;
use tokio::io::AsyncWriteExt;

const TIMEOUT: Duration = Duration::from_secs(2);

/// Answers every probe with one byte. Of several members in one container, only the first can.
pub async fn serve() -> io::Result<()> {
    let listener = UnixListener::bind_addr(&address()?)?;
    listener.set_nonblocking(true)?;
    let listener = tokio::net::UnixListener::from_std(listener)?;
    loop {
        match listener.accept().await {
            Ok((mut stream, _)) => drop(stream.write_u8(1).await),
            Err(_) => tokio::time::sleep(TIMEOUT).await,
        }
    }
}

pub fn probe() -> ExitCode {
    let ask = || {
        let mut stream = UnixStream::connect_addr(&address()?)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.read_exact(&mut [0])
    };
    let Err(error) = ask() else { return ExitCode::SUCCESS };
    eprintln!("etcd: no member in etcd mode responds in this container: {error}");
    ExitCode::FAILURE
}

/// Names the socket after the PID namespace and the host name, because containers may share their network and either of these.
fn address() -> io::Result<SocketAddr> {
    let namespace = platform::pid_namespace().unwrap_or(0);
    let host = crc32fast::hash(std::env::var_os("HOSTNAME").unwrap_or_default().as_encoded_bytes());
    platform::abstract_socket(&format!("conuredb-etcd-{namespace}-{host:08x}"))
}
