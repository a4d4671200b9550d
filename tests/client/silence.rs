//! The client leaves a server that hangs, long before its timeouts, but not one that is merely slow.

use std::time::Duration;

use conuredb::client::{Applied, Client, Keys, Watch};
use conuredb::types::Condition;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::client::client_with;
use crate::harness::scripted::{Request, Response, Server, store};

/// Less than the idle timeout of a stream, so that only a probe can end the wait in time.
const TEST_TIMEOUT: Duration = Duration::from_secs(30);

fn patient_client(first: &Server, second: &Server) -> Client {
    client_with(&[&first.url, &second.url], |options| {
        (options.timeout, options.attempt_timeout) = (2 * TEST_TIMEOUT, 2 * TEST_TIMEOUT);
    })
}

#[tokio::test]
async fn write_moves_on_from_a_silent_server_with_the_same_idempotency_key() {
    let silent = Server::start(|_: &Request| Response::Hang).await;
    let live = Server::start(store(100)).await;
    let client = patient_client(&silent, &live);
    let put = tokio::time::timeout(TEST_TIMEOUT, client.put(b"k", "v", Condition::None));
    put.await.expect("the client should not wait for its timeout").unwrap();
    let [abandoned, repeated] = [silent, live].map(|server| server.requests().remove(0));
    assert_eq!(abandoned.header("idempotency-key"), repeated.header("idempotency-key"));
}

#[tokio::test]
async fn write_waits_for_a_server_that_answers_probes() {
    let (probed, mut probes) = tokio::sync::mpsc::unbounded_channel();
    let slow = Server::start(move |request: &Request| match &*request.target {
        "/livez" => probed.send(()).map_or(Response::Disconnect, |()| Response::ok("OK")),
        _ => Response::Hang,
    });
    let (slow, other) = (slow.await, Server::start(|_: &Request| Response::Hang).await);
    let client = patient_client(&slow, &other);
    tokio::select! {
        result = client.put(b"k", "v", Condition::None) => panic!("{result:?}"),
        _ = async { (probes.recv().await, probes.recv().await) } => {}
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn watch_resumes_elsewhere_when_its_server_goes_silent() {
    let silent = Server::start(|request: &Request| match request.target.starts_with("/watch") {
        true => Response::Stall("id: 7\n\n"),
        false => Response::Hang,
    });
    let event = "event: put\nid: 8\ndata: {\"key\":\"k\",\"value\":\"v\",\"mod_revision\":8,\"create_revision\":8,\"version\":1}\n\n";
    let (silent, live) =
        (silent.await, Server::start(move |_: &Request| Response::Stall(event)).await);
    let mut watcher = patient_client(&silent, &live).watch(Watch::new(Keys::One("k".into())));
    let event = tokio::time::timeout(TEST_TIMEOUT, watcher.next()).await;
    assert_eq!(event.expect("the watch should move on").unwrap().unwrap().item.mod_revision, 8);
    assert_eq!(live.requests()[0].header("last-event-id"), Some("7"));
}

#[tokio::test]
async fn attempt_lasts_as_long_as_its_response_keeps_arriving() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let trickle = async |mut stream: TcpStream| {
        let _ = stream.read(&mut [0; 4_096]).await?;
        stream.write_all(b"HTTP/1.1 200 OK\r\netag: \"1\"\r\ncontent-length: 30\r\n\r\n").await?;
        for _ in 0..30 {
            tokio::time::sleep(Duration::from_millis(50)).await;
            stream.write_all(b"v").await?;
        }
        std::io::Result::Ok(())
    };
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(trickle(stream));
        }
    });
    let client = client_with(&[&url], |options| {
        (options.timeout, options.attempt_timeout) = (TEST_TIMEOUT, Duration::from_millis(750));
    });
    assert_eq!(client.get(b"k", Default::default()).await.unwrap().unwrap().bytes.len(), 30);
}

#[tokio::test]
async fn attempt_that_times_out_is_known_as_applied_only_if_a_success_has_begun_to_arrive() {
    for has_begun in [false, true] {
        let respond =
            move |_: &Request| if has_begun { Response::Stall("{") } else { Response::Hang };
        let server = Server::start(respond).await;
        let client = client_with(&[&server.url], |options| {
            (options.timeout, options.attempt_timeout) =
                (Duration::from_secs(2), Duration::from_millis(200));
        });
        let error = client.put(b"k", "v", Condition::None).await.unwrap_err();
        assert_eq!(
            (error.applied(), error.was_applied()),
            (Applied::Unknown, has_begun),
            "{error}"
        );
        assert!(error.to_string().contains("timed out"), "{error}");
    }
}
