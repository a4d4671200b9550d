//! The HTTP probes for health, liveness and readiness.

use bytes::Bytes;
use conuredb::etcd::proto::*;
use http_body_util::Empty;
use hyper::client::conn::http2::handshake;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::TcpStream;

use crate::etcd::node::{grpc_client, start_node};

#[tokio::test]
async fn probes_report_failed_checks_and_honor_exclude() {
    let node = start_node("node1", &[]).await;
    let address = node.etcd_addr().unwrap();
    let http = conure_harness::http().build().unwrap();
    let probe = async |path: &str| {
        let reply = http.get(format!("http://{address}{path}")).send().await.unwrap();
        (reply.status().as_u16(), reply.text().await.expect("read failed"))
    };
    let ok = (200, "ok\n".to_owned());
    for path in ["/livez", "/readyz", "/livez/serializable_read", "/readyz/data_corruption"] {
        assert_eq!(probe(path).await, ok, "{path}");
    }
    let all = "[+]serializable_read ok\nok\n".to_owned();
    assert_eq!(probe("/livez?verbose").await, (200, all));
    assert_eq!(probe("/livez/data_corruption").await.0, 404);

    let (activate, corrupt) = (1, 2);
    let request = AlarmRequest { action: activate, member_id: 0, alarm: corrupt };
    let _: AlarmResponse =
        grpc_client(&node).await.unary("/etcdserverpb.Maintenance/Alarm", request).await.unwrap();
    let (status, body) = probe("/readyz").await;
    assert_eq!(status, 503);
    assert!(body.contains("[-]data_corruption failed: alarm activated: CORRUPT\n"), "{body}");
    assert!(body.contains("[+]linearizable_read ok\n"), "{body}");
    assert_eq!(status_over_http2(&address, "/readyz/data_corruption").await, 503);
    assert_eq!(status_over_http2(&address, "/livez/serializable_read").await, 200);
    assert_eq!(probe("/readyz?exclude=data_corruption").await, ok);
    assert_eq!(probe("/livez").await, ok);
    assert_eq!(probe("/health").await.0, 503);
    assert_eq!(probe("/health?exclude=NOSPACE").await.0, 503);
    assert_eq!(probe("/health?exclude=NOSPACE&exclude=CORRUPT").await.0, 200);
}

async fn status_over_http2(address: &str, path: &str) -> u16 {
    let stream = TcpStream::connect(address).await.unwrap();
    let connected = handshake(TokioExecutor::new(), TokioIo::new(stream)).await;
    let (mut requests, connection) = connected.unwrap();
    tokio::spawn(connection);
    let request = http::Request::get(format!("http://{address}{path}")).body(Empty::<Bytes>::new());
    requests.send_request(request.unwrap()).await.unwrap().status().as_u16()
}
