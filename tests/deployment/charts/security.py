"""TLS, and the Secrets with credentials."""

import re
import socket
import ssl

import pytest

from conftest import NAME, Release
from kube.processes import until

UPGRADE = "helm upgrade mydb charts/conuredb-ha"
REPLACE = "--dry-run=client -o yaml | kubectl replace -f -"


def test_tls_is_enabled_without_a_failed_request_and_renewed_without_restart(release: Release) -> None:
    release.install()
    writer = release.start_writer()
    release.run("conure-db cert ca --dir early && conure-db cert node mydb localhost --shared --dir early")
    release.run("kubectl create secret generic early --from-file=early/mydb")
    assert "tls.mixed=true" in release.refused(f"{UPGRADE} --set tls.existingSecret=early --wait")

    release.follow_readme("TLS", 0)
    release.check(writer)
    writer = release.start_writer(ssl.create_default_context(cafile=release.folder / "certs/ca.crt"))
    release.follow_readme("TLS", 1)
    release.run("helm test mydb")
    address = release.run(f"kubectl get pod {NAME}-0 -o jsonpath={{.status.podIP}}")
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection((address, 8081))
    assert "tls.mixed=true" in release.refused(f"{UPGRADE} --reset-values --wait")

    uids = "kubectl get pods -l app.kubernetes.io/component=node -o jsonpath={.items[*].metadata.uid}"
    pods, before = release.run(uids), ssl.get_server_certificate((address, 8443))
    hosts = f"'*.{NAME}-peers.{release.namespace}.svc' {NAME}.{release.namespace}.svc.cluster.local"
    release.run(f"conure-db cert node mydb {hosts} --shared --force")
    release.run(f"kubectl create secret generic mydb-tls --from-file=certs/mydb {REPLACE}")
    until("new certificate", lambda: ssl.get_server_certificate((address, 8443)) != before)
    assert release.run(uids) == pods
    release.check(writer)

    release.run(f"{UPGRADE} --set tls.existingSecret=mydb-tls,tls.mixed=true --wait")
    writer = release.start_writer()
    release.run(f"{UPGRADE} --reset-values --wait")
    release.check(writer)


def test_admin_token_requires_authentication_and_can_be_replaced(release: Release) -> None:
    old, new = "the-first-token-of-the-admin", "the-second-token-of-the-admin"
    release.run(f"kubectl create secret generic admin --from-literal=token={old}")
    values = "--set auth.adminTokenSecret=admin,backup.schedule=@daily"
    release.install(values)
    assert "OK" in release.shell(0, "put greeting hello")
    assert release.status("/kv/greeting") == 401

    release.run(f"kubectl create secret generic admin --from-literal=token={new} {REPLACE}")

    def accepts(token: str) -> list[bool]:
        read = f"env CONURE_TOKEN={token} conuresh get greeting || true"
        return ["hello" in release.run(f"kubectl exec {NAME}-{pod} -- {read}") for pod in range(3)]

    until("the new token", lambda: all(accepts(new)))
    assert not any(accepts(old))
    release.run(f"kubectl create job --from=cronjob/{NAME}-backup backup")
    release.run("kubectl wait --for=condition=complete --timeout=90s job/backup")
    release.run(f"{UPGRADE} {values} --set voters.replicas=5 --wait")
    release.await_voters(5)
    release.run("helm test mydb")


def test_root_password_closes_a_new_cluster_and_serves_the_jobs(release: Release) -> None:
    release.run("kubectl create secret generic root --from-literal=password=first-password")
    auth = "--set auth.rootPasswordSecret=root"
    release.run(f"helm install mydb charts/conuredb-ha {auth} --wait")
    assert not release.shell(0, "put greeting hello"), "an unauthenticated write must fail"
    release.run(f"{UPGRADE} {auth} --wait")
    release.run("helm test mydb")
    release.run(f"kubectl create secret generic root --from-literal=password=second-password {REPLACE}")
    assert "Put the current password of root into the Secret root" in release.refused(f"{UPGRADE} {auth}")


def test_plain_install_needs_the_generated_token_also_on_loopback(release: Release) -> None:
    release.install()
    [export] = re.findall(r"^ +(export CONURE_TOKEN=.*)$", release.run("helm get notes mydb"), re.MULTILINE)
    token = release.run(f"{export}; printf %s $CONURE_TOKEN")
    assert "OK" in release.shell(0, "put greeting hello")
    assert [release.status("/kv/greeting", sent) for sent in ["", token]] == [401, 200]
    assert [release.status(path) for path in ["/backup", "/status", "/readyz"]] == [401, 401, 200]

    # A sidecar's requests come from loopback, as do those of `kubectl exec … curl`.
    def local_status(path: str) -> str:
        request = f'exec 3<>/dev/tcp/127.0.0.1/8081; printf "GET {path} HTTP/1.0\\r\\n\\r\\n" >&3; head -n 1 <&3'
        return release.run(f"kubectl exec {NAME}-0 -- bash -c '{request}'").split()[1]

    assert {local_status(path) for path in ["/status", "/raft/config", "/raft/stats"]} == {"200"}
    assert {local_status(path) for path in ["/kv/greeting", "/backup"]} == {"401"}
    release.follow_readme("Credentials", 0)

    release.run("kubectl create secret generic admin --from-literal=token=a-long-random-text-of-the-admin")
    release.run(f"{UPGRADE} --set auth.adminTokenSecret=admin --wait")
    assert [release.status("/kv/greeting", sent) for sent in [token, release.token()]] == [401, 200]


def test_upgrade_closes_an_open_release_only_on_request(release: Release) -> None:
    release.install("--set auth.open=true")
    writer = release.start_writer()
    assert "auth.open=false to close it" in release.refused(f"{UPGRADE} --reset-values --wait")
    release.check(writer)
    release.run(f"{UPGRADE} --set auth.open=false --wait")
    release.run("helm test mydb")
    assert release.status("/kv?prefix=") == 401
    token = release.token()
    release.run(f"{UPGRADE} --reset-values --wait")
    assert release.token() == token
    release.run(f"{UPGRADE} --set auth.open=true --wait")
    assert release.status("/kv?prefix=") == 200


def test_migration_must_keep_the_admin_token(release: Release) -> None:
    release.run("helm install old charts/conuredb-single --set auth.adminTokenSecret=admin")
    install = "helm install mydb charts/conuredb-ha --set 'joinExisting={http://old-conuredb:8081}' --dry-run=server"
    install += " --set clusterSecret.existingSecret=old-conuredb-cluster-secret"
    assert "set auth.adminTokenSecret=admin" in release.refused(install)
    release.run(f"{install} --set auth.adminTokenSecret=admin")
