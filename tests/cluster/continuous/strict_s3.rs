//! An S3 server with the habits that local ones lack: it requires checksums, forbids overwriting, loses the response to each
//! upload, throttles, returns short pages, and archives objects. Its minimal variant rejects the optional features of S3.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use actix_web::http::{Method, StatusCode};
use actix_web::web::{self, Bytes, Data, Query};
use actix_web::{App, HttpRequest, HttpResponse, HttpServer};
use rustls::pki_types::pem::PemObject;

use super::bucket::{Bucket, CREDENTIALS};
use super::write_backed_up;
use crate::cluster::tools::{Scratch, assert_exit, outcome, tool};
use crate::harness::process::{conure_db, until};

#[derive(Default)]
struct Server {
    objects: BTreeMap<String, Bytes>,
    archived: BTreeSet<String>,
    throttled: u32,
    /// The status with which the minimal variant rejects a request.
    rejection: Option<StatusCode>,
    deleted: Vec<String>,
}

type Parameters = Query<BTreeMap<String, String>>;

async fn serve(
    request: HttpRequest,
    query: Parameters,
    body: Bytes,
    server: Data<Mutex<Server>>,
) -> HttpResponse {
    let (mut server, name) =
        (server.lock().unwrap(), request.path().trim_start_matches("/bucket/"));
    if server.throttled > 0 {
        server.throttled -= 1;
        return HttpResponse::ServiceUnavailable().finish();
    }
    if let Some(status) = server.rejection {
        if request.method() == Method::POST || query.contains_key("start-after") {
            return HttpResponse::new(status);
        } else if request.headers().contains_key("x-amz-checksum-sha256") {
            return HttpResponse::build(status).body("x-amz-checksum-sha256 is not implemented");
        } else if request.method() == Method::PUT {
            server.objects.insert(name.into(), body);
            return HttpResponse::Ok().insert_header(("etag", "1")).finish();
        } else if request.method() == Method::DELETE {
            server.objects.remove(name);
            server.deleted.push(name.into());
            return HttpResponse::NoContent().finish();
        }
    }
    match (request.method() == Method::PUT, server.objects.get(name)) {
        (true, _) if !request.headers().contains_key("x-amz-checksum-sha256") => {
            HttpResponse::BadRequest().finish()
        }
        (true, None) => {
            server.objects.insert(name.into(), body);
            HttpResponse::ServiceUnavailable().finish()
        }
        (false, None) if query.contains_key("list-type") => {
            HttpResponse::Ok().body(list(&server, &query))
        }
        (false, None) => HttpResponse::NotFound().finish(),
        (false, Some(bytes)) if !server.archived.contains(name) => {
            HttpResponse::Ok().body(bytes.clone())
        }
        (_, Some(_)) => HttpResponse::Forbidden().finish(),
    }
}

/// Returns one name.
fn list(server: &Server, query: &Parameters) -> String {
    let (prefix, after) =
        (&query["prefix"], query.get("continuation-token").or(query.get("start-after")));
    let next =
        server.objects.iter().find(|(name, _)| name.starts_with(prefix) && Some(*name) > after);
    let Some((name, bytes)) = next else { return "<ListBucketResult/>".into() };
    let (item, token) = match name[prefix.len()..]
        .split_once('/')
        .filter(|_| query.contains_key("delimiter"))
    {
        Some((folder, _)) => (
            format!("<CommonPrefixes><Prefix>{prefix}{folder}/</Prefix></CommonPrefixes>"),
            format!("{prefix}{folder}/~"),
        ),
        None => {
            let time = "<LastModified>2026-12-24T00:00:00Z</LastModified>";
            (
                format!("<Contents><Key>{name}</Key><Size>{}</Size>{time}</Contents>", bytes.len()),
                name.clone(),
            )
        }
    };
    format!(
        "<ListBucketResult>{item}<NextContinuationToken>{token}</NextContinuationToken></ListBucketResult>"
    )
}

/// Returns the server's state and its port.
fn start(tls: Option<rustls::ServerConfig>) -> (Data<Mutex<Server>>, u16) {
    let state = Data::<Mutex<Server>>::default();
    let shared = state.clone();
    let server = HttpServer::new(move || {
        App::new().app_data(shared.clone()).default_service(web::to(serve))
    })
    .workers(1)
    .disable_signals();
    let server = match tls {
        Some(tls) => server.bind_rustls_0_23("127.0.0.1:0", tls).unwrap(),
        None => server.bind("127.0.0.1:0").unwrap(),
    };
    let port = server.addrs()[0].port();
    tokio::spawn(server.run());
    (state, port)
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn locked_bucket_backs_up_and_restores_around_archived_objects() {
    let ((server, port), mut bucket) = (start(None), Bucket::directory());
    bucket.url = format!("s3://bucket/a/b?endpoint=http://127.0.0.1:{port}");
    let names = |part: &str| {
        Vec::from_iter(
            server.lock().unwrap().objects.keys().filter(|it| it.contains(part)).cloned(),
        )
    };
    let mut nodes = [bucket
        .node("node1", &["--set=backup.retention=0s", "--set=backup.snapshot_interval=1s"])
        .await];
    until("two snapshots", async || {
        write_backed_up(&nodes, "k").await;
        (names("/end-").len() > 1).then_some(())
    })
    .await;
    let revision = write_backed_up(&nodes, "k").await;
    nodes[0].terminate().await;

    let folder = names("/end-").pop().unwrap().split("end-").next().unwrap().to_owned();
    server.lock().unwrap().archived =
        [format!("{folder}0000000"), names("/begin").remove(0)].into();
    server.lock().unwrap().throttled = 6;
    let restored = bucket.restore(&[]).await;
    assert!(restored.1.contains("an earlier snapshot was used"), "{restored:?}");
    assert_exit(restored, 0, &format!("restored  revision {revision} "));
    assert_exit(bucket.tool(&["verify-backup"]).await, 1, "cannot be read");
    server.lock().unwrap().archived = names("/snapshot/").into_iter().collect();
    assert_exit(bucket.restore(&[]).await, 2, "no earlier snapshot");
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn provider_without_the_optional_features_backs_up_expires_and_restores() {
    let scenario = async |status| {
        let ((server, port), mut bucket) = (start(None), Bucket::directory());
        server.lock().unwrap().rejection = Some(status);
        bucket.url = format!("s3://bucket/a?endpoint=http://127.0.0.1:{port}");
        let flags = ["--set=backup.retention=2s", "--set=backup.snapshot_interval=1s"];
        let mut nodes = [bucket.node("node1", &flags).await];
        // A listing has an offset only if the snapshot is far enough into the log.
        for _ in 0..70 {
            nodes[0].put("/kv/k", "v").await.assert_ok();
        }
        let revision = until("a fallback for each feature", async || {
            let revision = write_backed_up(&nodes, "k").await;
            (nodes[0].log_lines("the backup continues without").len() == 3).then_some(revision)
        })
        .await;
        nodes[0].terminate().await;
        assert!(!server.lock().unwrap().deleted.is_empty());
        assert_exit(bucket.restore(&[]).await, 0, &format!("restored  revision {revision} "));

        nodes[0].set_environment("AWS_CHECKSUM_ALGORITHM", "sha256");
        nodes[0].restart().await;
        until("the remedy", async || nodes[0].log_lines("unset AWS_CHECKSUM_ALGORITHM").pop())
            .await;
    };
    tokio::join!(scenario(StatusCode::NOT_IMPLEMENTED), scenario(StatusCode::NOT_FOUND));
}

#[tokio::test]
async fn aws_ca_bundle_is_trusted() {
    let scratch = Scratch::new();
    for words in [&["ca"][..], &["node", "s3", "127.0.0.1"]] {
        assert_exit(tool(&[&["cert"], words, &["--dir", &scratch.path("")]].concat()).await, 0, "");
    }
    let chain = vec![PemObject::from_pem_file(scratch.path("s3/tls.crt")).unwrap()];
    let key = PemObject::from_pem_file(scratch.path("s3/tls.key")).unwrap();
    let (_, port) = start(Some(
        rustls::ServerConfig::builder_with_provider(conuredb::client::crypto().into())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(chain, key)
            .unwrap(),
    ));
    for (bundle, expected) in [
        (String::new(), "UnknownIssuer"),
        (scratch.path("ca.crt"), "holds no backup"),
        (scratch.path("s3/tls.key"), "contains no certificate"),
    ] {
        let mut command = conure_db();
        command
            .args(["backups", &format!("s3://bucket/a?endpoint=https://127.0.0.1:{port}")])
            .envs(CREDENTIALS)
            .env("AWS_CA_BUNDLE", bundle);
        assert_exit(outcome(command).await, 2, expected);
    }
}

#[tokio::test]
async fn proxy_variables_are_honoured() {
    let (open, closed) = (start(None).1, conure_harness::free_port().unwrap());
    for (variable, proxy, endpoint, exceptions) in [
        ("HTTP_PROXY", open, closed, ""),
        ("all_proxy", open, closed, ""),
        ("HTTP_PROXY", closed, open, "127.0.0.1"),
    ] {
        let mut command = conure_db();
        command
            .args(["backups", &format!("s3://bucket/a?endpoint=http://127.0.0.1:{endpoint}")])
            .envs(CREDENTIALS)
            .env_remove("http_proxy")
            .env_remove("HTTP_PROXY")
            .env_remove("ALL_PROXY")
            .env_remove("no_proxy")
            .env(variable, format!("http://127.0.0.1:{proxy}"))
            .env("NO_PROXY", exceptions);
        assert_exit(outcome(command).await, 2, "holds no backup");
    }
}
