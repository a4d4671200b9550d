//! Checks that everything documented in `/openapi.json` is implemented: for every operation, each parameter and header
//! is read, and each response and error code is provoked. Undocumented responses are caught by `document`.

mod provoke;

use serde_json::Value;

use self::provoke::provoke;
use crate::harness::document::DOCUMENT;
use crate::http::contract::server::{Reply, Server, request};

/// A request to one operation. It is valid until a test modifies it.
#[derive(Clone, Debug)]
struct TestRequest {
    method: String,
    target: String,
    headers: Vec<String>,
    body: Option<Vec<u8>>,
}

impl TestRequest {
    /// Returns a valid request for the operation `id`. Operations that need parameters or a body must be listed here.
    fn for_operation(id: &str, method: &str, path: &str) -> TestRequest {
        let (target, body) = match id {
            "readKey" | "deleteKey" => ("/kv/k", None),
            "modifyKey" => ("/kv/k?add=1", None),
            "modify" => ("/kv?key=k&add=1", None),
            "putKey" => ("/kv/k", Some("v")),
            "read" | "delete" => ("/kv?key=k", None),
            "put" => ("/kv?key=k", Some("v")),
            "txn" => ("/txn", Some(r#"{"success":[{"op":"put","key":"k","value":"v"}]}"#)),
            "grantLease" => ("/leases", Some(r#"{"ttl":"30s"}"#)),
            "lease" | "revokeLease" => ("/leases/a0", None),
            "keepLeaseAlive" => ("/leases/a0/keepalive", None),
            "clusterTop" => ("/cluster/top?duration=100ms", None),
            "watch" => ("/watch?key=k", None),
            "pastKeys" => ("/backups/keys?revision=2", None),
            "setQuota" => ("/quotas?prefix=k&max_keys=1", Some("")),
            "removeQuota" => ("/quotas?prefix=k", None),
            "login" => ("/login", Some(r#"{"user":"ada"}"#)),
            "changeAccess" => {
                (path, Some(r#"{"set_user":{"name":"eve","password":"open sesame"}}"#))
            }
            "join" => ("/join", Some(r#"{"ID":"node2","RaftAddr":"h:1"}"#)),
            "setLogLevel" => (path, Some("info")),
            "remove" | "transfer" => (path, Some(r#"{"ID":"node2"}"#)),
            _ => (path, None),
        };
        let body = body.map(|body| body.as_bytes().to_vec());
        TestRequest {
            method: method.to_uppercase(),
            target: target.to_owned(),
            headers: vec![],
            body,
        }
    }

    fn with_query(mut self, query: &str) -> TestRequest {
        let separator = if self.target.contains('?') { '&' } else { '?' };
        self.target.push_str(&format!("{separator}{query}"));
        self
    }

    fn header(mut self, header: &str) -> TestRequest {
        self.headers.push(header.to_owned());
        self
    }

    fn body(mut self, body: impl Into<Vec<u8>>) -> TestRequest {
        self.body = Some(body.into());
        self
    }

    fn target(mut self, target: &str) -> TestRequest {
        self.target = target.to_owned();
        self
    }

    fn bytes(&self) -> Vec<u8> {
        let headers: Vec<&str> = self.headers.iter().map(String::as_str).collect();
        request(&self.method, &self.target, &headers, self.body.as_deref())
    }

    async fn send(&self, server: &Server) -> Reply {
        let mut client = server.connect().await;
        client.send(&self.bytes()).await;
        client.reply_to(&self.method).await
    }
}

/// Starts a server with one key, and the first lease that the fake node grants.
async fn populated_server() -> Server {
    let server = Server::start();
    server.put("/kv/k", b"v").await;
    let granted = server.call("POST", "/leases?ttl=30s").await.json();
    assert_eq!(granted["id"], "00000000000000a0");
    server
}

/// Returns every operation except HEAD: its ID, a valid request, and its part of the document.
fn operations() -> impl Iterator<Item = (&'static str, TestRequest, &'static Value)> {
    let paths = DOCUMENT["paths"].as_object().unwrap().iter();
    paths.flat_map(|(path, resource)| {
        let methods = resource.as_object().unwrap().iter();
        methods.filter(|(name, _)| !matches!(name.as_str(), "head" | "parameters")).map(
            move |(method, operation)| {
                let id = operation["operationId"].as_str().unwrap();
                (id, TestRequest::for_operation(id, method, path), operation)
            },
        )
    })
}

#[actix_web::test]
async fn served_document_equals_validated_document() {
    let server = Server::start();
    assert_eq!(server.get("/openapi.json").await.json(), *DOCUMENT);
    assert_eq!(DOCUMENT["openapi"], "3.1.0");
}

#[actix_web::test]
async fn every_documented_parameter_and_header_is_read() {
    let server = populated_server().await;
    for (id, valid, operation) in operations() {
        let parameters = operation["parameters"].as_array().cloned().unwrap_or_default();
        for parameter in parameters {
            let name = parameter["name"].as_str().unwrap();
            let is_unsupported = match parameter["in"].as_str() {
                Some("query") => {
                    let value = match parameter["schema"]["type"].as_str() {
                        Some("integer") => "1",
                        _ if parameter["schema"]["enum"].is_array() => "false",
                        _ => "1s",
                    };
                    let unknown = format!("{name}: unknown parameter");
                    let mut is_unknown = true;
                    // Also try without `key`: such a request selects a range, and has other parameters than one for a
                    // single key.
                    for target in [valid.target.replace("key=k", ""), valid.target.clone()] {
                        let probe =
                            valid.clone().target(&target).with_query(&format!("{name}={value}"));
                        let reply = probe.send(&server).await;
                        is_unknown &= reply.status == 400
                            && reply.json()["detail"].as_str().unwrap().starts_with(&unknown);
                    }
                    is_unknown
                }
                _ if parameter["schema"].get("pattern").is_some() => {
                    let mut probe = valid.clone().header(&format!("{name}: naïve"));
                    if name == "X-Conure-Last-Page" {
                        probe = probe.target("/kv?prefix=");
                    }
                    probe.send(&server).await.status != 400
                }
                // These headers accept any value, so an invalid one cannot show that they are read. The documented
                // response to `If-None-Match` is provoked below.
                _ => !["If-None-Match", "X-Request-Id", "Prefer"].contains(&name),
            };
            assert!(!is_unsupported, "{id} does not read {name}");
        }
    }
}

#[actix_web::test]
async fn every_documented_success_is_reachable() {
    for (id, valid, operation) in operations() {
        let responses = operation["responses"].as_object().unwrap();
        for (status, response) in responses.iter().filter(|(status, _)| status.as_str() < "307") {
            let no_body = serde_json::Map::new();
            let content = response["content"].as_object().unwrap_or(&no_body);
            if status == "304" {
                let server = populated_server().await;
                let reply = valid.clone().header("If-None-Match: \"2\"").send(&server).await;
                assert_eq!(reply.status, 304, "{id}");
                continue;
            }
            assert!(!content.is_empty(), "{id}: {status} has no body");
            for media_type in content.keys() {
                let server = populated_server().await;
                let valid = match (id, media_type.as_str()) {
                    ("modify" | "modifyKey", "text/plain; charset=utf-8") => {
                        valid.clone().target(&valid.target.replace("add", "copy_to"))
                    }
                    ("readyz", "application/json") => valid.clone().with_query("verbose"),
                    ("read", "application/x-ndjson") => {
                        valid.clone().target("/kv?prefix=").header("Accept: application/x-ndjson")
                    }
                    (_, "application/json") | ("metrics", _) => {
                        valid.clone().header(&format!("Accept: {media_type}"))
                    }
                    _ => valid.clone(),
                };
                let reply = valid.send(&server).await;
                let actual = (reply.status.to_string(), reply.header("content-type"));
                assert_eq!(actual, (status.clone(), Some(media_type.as_str())), "{id}");
            }
        }
    }
}

#[actix_web::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn every_documented_error_can_be_provoked() {
    for (id, valid, operation) in operations() {
        for (status, response) in operation["responses"].as_object().unwrap() {
            let schema = &response["content"]["application/problem+json"]["schema"];
            let codes = schema["allOf"][1]["properties"]["code"]["enum"].as_array();
            for code in codes.into_iter().flatten().filter_map(Value::as_str) {
                let Some(reply) = provoke(id, &valid, code).await else { continue };
                assert_eq!(reply.status.to_string(), *status, "{id}: {code}: {reply:?}");
                assert_eq!(reply.json()["code"], code, "{id}: {reply:?}");
            }
        }
    }
}
