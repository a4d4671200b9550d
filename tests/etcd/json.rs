//! The same calls as JSON over HTTP.

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http2::handshake;
use hyper_util::rt::{TokioExecutor, TokioIo};
use reqwest::{Client as Http, StatusCode};
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tonic::Code;

use crate::client::{get, told};
use crate::node::started;
use crate::server::Server;

/// What calls as curl does: `-d` says that it sends a form.
pub struct Gateway {
    http: Http,
    url: String,
    pub headers: Vec<(&'static str, String)>,
}

impl Gateway {
    pub fn of(address: &str) -> Gateway {
        let http = conure_harness::http().build().expect("a client");
        Gateway { http, url: format!("http://{address}"), headers: Vec::new() }
    }

    pub async fn text(&self, path: &str, body: impl Into<reqwest::Body>) -> (StatusCode, String) {
        let mut request = self.http.post(format!("{}{path}", self.url)).body(body);
        request = request.header("content-type", "application/x-www-form-urlencoded");
        for (name, value) in &self.headers {
            request = request.header(*name, value);
        }
        let reply = request.send().await.expect("a reply");
        (reply.status(), reply.text().await.expect("text"))
    }

    pub async fn ask(&self, path: &str, body: Value) -> Value {
        let (status, text) = self.text(path, body.to_string()).await;
        assert_eq!(status, 200, "{path} {body}: {text}");
        serde_json::from_str(&text).unwrap_or_else(|_| panic!("{path} {body}: {text}"))
    }

    pub async fn fails(&self, path: &str, body: &str, status: u16, code: i32, text: &str) {
        let (got, said) = self.text(path, body.to_owned()).await;
        let error = json!({ "error": text, "message": text, "code": code });
        assert_eq!(got, status, "{path} {body}: {said}");
        assert_eq!(serde_json::from_str::<Value>(&said).expect(&said), error, "{path} {body}");
    }
}

#[tokio::test]
async fn a_call_as_json_is_the_same_call_as_etcd() {
    let server = Server::start().await;
    let gateway = Gateway::of(&server.address());
    let put = gateway.ask("/v3/kv/put", json!({ "key": "ai9h", "value": "MQ==" })).await;
    let header = put["header"].as_object().expect("a header");
    let is_number = |name: &str| header[name].as_str().is_some_and(|it| it.parse::<u64>().is_ok());
    assert!(["cluster_id", "member_id", "revision", "raft_term"].into_iter().all(is_number));
    assert_eq!(header.len(), 4, "{put}");

    let kv = server.client().await.get("j/a").await.expect("it is there");
    assert_eq!((&kv.value[..], kv.mod_revision.to_string()), (&b"1"[..], revision(&put)));
    let found = gateway.ask("/v3/kv/range", json!({ "key": "ai9h" })).await;
    let expected = json!([{
        "key": "ai9h", "create_revision": kv.create_revision.to_string(),
        "mod_revision": revision(&put), "version": kv.version.to_string(), "value": "MQ==",
    }]);
    assert_eq!((&found["kvs"], &found["count"]), (&expected, &json!("1")));

    for root in ["v3", "v3beta"] {
        let none = gateway.ask(&format!("/{root}/kv/range"), json!({ "key": "bm9uZQ==" })).await;
        let names = Vec::from_iter(none.as_object().expect("an object").keys());
        assert_eq!(names, ["header"], "what is empty is left out");
    }
    let deleted = json!({ "key": "ai8=", "rangeEnd": "ajA=", "prevKv": true, "new": 1 });
    let deleted = gateway.ask("/v3/kv/deleterange", deleted).await;
    assert_eq!((&deleted["deleted"], &deleted["prev_kvs"]), (&json!("1"), &expected));
}

fn revision(reply: &Value) -> String {
    reply["header"]["revision"].as_str().expect("a revision").to_owned()
}

#[tokio::test]
async fn an_error_as_json_has_a_status_a_code_and_a_text_as_etcd() {
    let server = Server::start().await;
    let gateway = Gateway::of(&server.address());
    let no_key = "etcdserver: key is not provided";
    for body in ["{}", "", r#"{"key":""}"#] {
        gateway.fails("/v3/kv/range", body, 400, 3, no_key).await;
    }
    let future = "etcdserver: mvcc: required revision is a future revision";
    let body = r#"{"key":"YQ==","revision":"999999999"}"#;
    gateway.fails("/v3/kv/range", body, 400, 11, future).await;
    let no_lease = "etcdserver: requested lease not found";
    gateway.fails("/v3/kv/put", r#"{"key":"YQ==","lease":4660}"#, 404, 5, no_lease).await;
    for body in [r#"{"key":"%"}"#, r#"{"key":"YQ==","sort_order":"DOWN"}"#, "{"] {
        let (status, said) = gateway.text("/v3/kv/range", body).await;
        let error: Value = serde_json::from_str(&said).expect(&said);
        assert_eq!((status.as_u16(), &error["code"]), (400, &json!(3)), "{body}: {said}");
    }
}

#[tokio::test]
async fn a_keepalive_as_json_is_answered_on_one_line_as_etcd() {
    let server = Server::start().await;
    let gateway = Gateway::of(&server.address());
    let (status, said) = gateway.text("/v3/lease/keepalive", r#"{"ID":"4660"}"#).await;
    let answer: Value = serde_json::from_str(&said).expect(&said);
    assert_eq!((status.as_u16(), &answer["result"]["ID"]), (200, &json!("4660")));
    assert!(answer["result"].get("TTL").is_none(), "it is not there: {said}");
    assert!(said.ends_with("}\n") && said.lines().count() == 1, "{said:?}");
}

#[tokio::test]
async fn json_comes_by_http_2_as_well() {
    let server = Server::start().await;
    let address = server.address();
    let stream = TcpStream::connect(&address).await.expect("a server");
    let connected = handshake(TokioExecutor::new(), TokioIo::new(stream)).await;
    let (mut requests, connection) = connected.expect("HTTP/2");
    tokio::spawn(connection);
    let request = http::Request::post(format!("http://{address}/v3/kv/range"));
    let body = Bytes::from(r#"{"key":"bm9uZQ=="}"#);
    let request = request.body(Full::new(body)).expect("a request");
    let reply = requests.send_request(request).await.expect("a reply");
    let said = reply.into_body().collect().await.expect("a body").to_bytes();
    let found: Value = serde_json::from_slice(&said).expect("JSON");
    assert!(found["header"]["revision"].is_string(), "{found}");
}

#[tokio::test]
async fn values_as_json_have_the_same_limit() {
    let node = started("node1", &[]).await;
    let gateway = Gateway::of(&node.etcd_addr().expect("it serves etcd's API"));
    // 8 MiB and 2 bytes end on a whole group of base64.
    let large = "A".repeat(((8 << 20) + 1) / 3 * 4);
    let put = |value: &str| format!(r#"{{"key":"YQ==","value":"{value}"}}"#);
    let too_large = "etcdserver: request is too large";
    for value in [&large, &large.repeat(2)] {
        gateway.fails("/v3/kv/put", &put(value), 400, 3, too_large).await;
    }
    let largest = &large[4..];
    assert_eq!(gateway.text("/v3/kv/put", put(largest)).await.0, 200);
    let found = gateway.ask("/v3/kv/range", json!({ "key": "YQ==" })).await;
    assert!(found["kvs"][0]["value"] == largest, "it came back as it went in");
}

/// A browser sends JSON, as text, to wherever a page wants.
#[tokio::test]
async fn no_web_page_can_call() {
    let node = started("node1", &[]).await;
    let address = node.etcd_addr().expect("it serves etcd's API");
    let mut gateway = Gateway::of(&address);
    let put = json!({ "key": "YQ==" });
    for (name, value) in [
        ("origin", "http://evil.example.com"),
        ("origin", "null"),
        ("sec-fetch-site", "cross-site"),
        // Of a page whose own name points here.
        ("host", "evil.example.com"),
    ] {
        gateway.headers = vec![(name, value.to_owned())];
        let (status, said) = gateway.text("/v3/kv/put", put.to_string()).await;
        assert_eq!(status, 403, "{name}: {value}: {said}");
        assert!(said.contains(r#""code":7"#), "{said}");
    }
    let mut client = crate::client::Client::connect(&address).await;
    client.metadata = vec![("origin", "https://evil.example.com".to_owned())];
    assert_eq!(told(client.try_range(get("a")).await).0, Code::PermissionDenied);
    client.metadata.clear();
    assert_eq!(client.get("a").await, None, "nothing was written");
    gateway.headers = vec![("host", "localhost:2379".to_owned())];
    gateway.ask("/v3/kv/put", put).await;
}

#[tokio::test]
async fn what_is_no_json_is_told_so() {
    let node = started("node1", &[]).await;
    let gateway = Gateway::of(&node.etcd_addr().expect("it serves etcd's API"));
    for (body, why) in [
        ("key=a", "the body is not JSON: expected value at line 1 column 1"),
        (r#"{"key":"%"}"#, "key is not in base64 at line 1 column 11"),
    ] {
        gateway.fails("/v3/kv/range", body, 400, 3, why).await;
    }
}

#[tokio::test]
async fn what_is_not_served_says_so_as_json() {
    let node = started("node1", &[]).await;
    let gateway = Gateway::of(&node.etcd_addr().expect("it serves etcd's API"));
    let (status, said) = gateway.text("/v3/kv/nothing", "{}").await;
    assert_eq!(status, 501, "{said}");
    assert!(said.contains("/v3/kv/nothing") && said.contains("docs/ETCD.md"), "{said}");
    let got = gateway.http.get(format!("{}/v3/kv/range", gateway.url)).send().await;
    assert_eq!(got.expect("a reply").status(), 501);
}

#[tokio::test]
async fn a_watch_comes_as_lines_as_etcd() {
    let server = Server::start().await;
    let http = conure_harness::http().build().expect("a client");
    let watch = http.post(format!("http://{}/v3/watch", server.address()));
    let watch = watch.body(r#"{"create_request":{"key":"bGluZXM="}}"#).send().await;
    let mut watch = watch.expect("a watch");
    let mut next = async || {
        let mut line = Vec::new();
        while !line.ends_with(b"\n") {
            line.extend(watch.chunk().await.expect("more").expect("no end"));
        }
        serde_json::from_slice::<Value>(&line).expect("JSON")["result"].take()
    };
    assert_eq!(next().await["created"], true);
    let put = json!({ "key": "bGluZXM=", "value": "dg==" });
    Gateway::of(&server.address()).ask("/v3/kv/put", put).await;
    assert_eq!(next().await["events"][0]["kv"]["value"], "dg==");
}

/// Programs choose by these numbers what they ask for.
#[tokio::test]
async fn the_version_is_told_and_the_call_is_in_the_access_log() {
    let node = crate::node::started("node1", &["--log-level=conuredb::http::access=debug"]).await;
    let gateway = Gateway::of(&node.etcd_addr().expect("it serves etcd's API"));
    assert_eq!(gateway.ask("/v3/maintenance/status", json!({})).await["version"], "3.5.33");
    let line = "route=/etcdserverpb.Maintenance/Status";
    let logged =
        conure_harness::until(line, conure_harness::PATIENCE, async || node.log_lines(line).pop());
    logged.await.unwrap_or_else(|error| panic!("{error}: {}", node.log()));
}
