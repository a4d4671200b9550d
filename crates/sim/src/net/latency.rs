//! The latency between distant hosts.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, WriteHalf};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use super::PIPE_BYTES;

/// The number of chunks that a delay line holds, like a TCP window.
const WINDOW_CHUNKS: usize = 256;

/// Returns a writer whose bytes, and whose end of stream, reach `writer` after `latency`.
pub(super) fn delay_line(
    mut writer: WriteHalf<DuplexStream>,
    latency: Duration,
) -> WriteHalf<DuplexStream> {
    if latency.is_zero() {
        return writer;
    }
    let (input, mut reader) = tokio::io::duplex(PIPE_BYTES);
    let (sender, mut in_flight) = mpsc::channel(WINDOW_CHUNKS);
    tokio::spawn(async move {
        let mut buffer = vec![0; PIPE_BYTES];
        loop {
            let read = reader.read(&mut buffer).await.unwrap_or(0);
            let sent = sender.send((Instant::now() + latency, buffer[..read].to_vec())).await;
            if sent.is_err() || read == 0 {
                break;
            }
        }
    });
    tokio::spawn(async move {
        while let Some((arrival, chunk)) = in_flight.recv().await {
            sleep_until(arrival).await;
            if writer.write_all(&chunk).await.is_err() {
                break;
            }
        }
        let _ = writer.shutdown().await;
    });
    tokio::io::split(input).1
}
