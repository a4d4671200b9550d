//! Calls over TLS, and authentication by client certificate.

use std::path::Path;

use conure_harness::{free_port, node};

use crate::etcd::etcdctl::Etcdctl;
use crate::etcd::node::start_node;
use crate::etcd::test_users::Admin;

#[tokio::test]
#[ignore = "needs etcdctl"]
async fn tls_encrypts_calls_and_certificates_authenticate() {
    let temp_dir = tempfile::tempdir().unwrap();
    for arguments in [&["ca"][..], &["node", "node1"], &["user", "ada"]] {
        let mut command = node::clean_command(Path::new(env!("CARGO_BIN_EXE_conure-db")));
        let output = command.arg("cert").args(arguments).current_dir(temp_dir.path()).output();
        assert!(output.unwrap().status.success(), "{arguments:?}");
    }
    let certs = temp_dir.path().join("certs");
    let flags = [
        format!("--tls-dir={}", certs.join("node1").display()),
        format!("--https-addr=localhost:{}", free_port().unwrap()),
    ];
    let node = start_node("node1", &flags.each_ref().map(|flag| &**flag)).await;
    let plain = Etcdctl { endpoint: node.etcd_addr().unwrap() };
    let port = plain.endpoint.rsplit(':').next().unwrap();
    let ctl = Etcdctl { endpoint: format!("https://localhost:{port}") };
    let ca_flag = format!("--cacert={}", certs.join("ca.crt").display());
    ctl.assert_output(&format!("put a 1 {ca_flag}"), "OK\n").await;
    // For this call, an older `etcdctl` sends the whole URL as the request's `:authority`.
    let expected = format!("Finished defragmenting etcd member[{}]\n", ctl.endpoint);
    ctl.assert_output(&format!("defrag {ca_flag}"), &expected).await;
    // Loopback connections need not be encrypted.
    plain.assert_output("get a", "a\n1\n").await;

    Admin::create(&node).await;
    ctl.assert_fails(&format!("get a {ca_flag}"), "etcdserver: user name is empty").await;
    let ada_dir = certs.join("ada");
    let (cert, key) = (ada_dir.join("tls.crt"), ada_dir.join("tls.key"));
    let client_cert_flags = format!("{ca_flag} --cert={} --key={}", cert.display(), key.display());
    ctl.assert_output(&format!("get a {client_cert_flags}"), "a\n1\n").await;
}
