"""TLS, logins and revoked tokens."""

import subprocess
import threading
import time

import pytest

from conftest import fails
from nodes import ADMIN_TOKEN, BIN, Proxy, running, until


@pytest.fixture(scope="module")
def secure(tmp_path_factory):
    with running(tmp_path_factory.mktemp("secure"), secure=True) as nodes:
        for change in (
            {"set_user": {"name": "ada", "roles": ["admin"]}},
            {"set_role": {"name": "app", "read": ["k", "lock/k"], "write": ["k", "lock/k"]}},
        ):
            until(lambda change=change: nodes[0].call("POST", "/access", json=change))
        yield nodes


def test_tls_users_and_token_refresh(connect, library, secure, key):
    urls, ca, password = (
        [f"https://{node.https}" for node in secure],
        f"{secure[0].directory}/certs/ca.crt",
        "pass:wörd!",
    )

    def revoke_tokens():
        until(
            lambda: secure[0].call(
                "POST", "/access", json={"set_user": {"name": library, "roles": ["app"], "password": password}}
            )
        )
        for node in secure:
            node.get("/leases")  # Waits until the node has applied the change.

    revoke_tokens()
    db = connect(library, urls, ca=ca, user=library, password=password)
    db.read("watch", key, revision=db.put(key), count=1)
    revoke_tokens()
    db.put(key, b"again")
    assert db.take(count=1)[0].value == b"again"
    assert db.lock(key, ttl=60)
    assert connect(library, urls, ca=ca, token=ADMIN_TOKEN).get(key).value == b"again"
    with fails("forbidden", "AccessDenied"):
        db.put(b"other")
    with fails("unauthorized", "AccessDenied"):
        connect(library, urls, ca=ca, user=library, password="wrong").put(key)
    with fails("unreachable", "Unavailable"):
        connect(library, urls, token=ADMIN_TOKEN, timeout=0.5).get(key)


def test_versions_have_a_time_and_a_user(connect, library, secure, key):
    db, started = connect(library, [f"https://{secure[0].https}"], **secure.identity("ada")), time.time()
    revision = db.put(key)
    [stored] = db.read("scan", key)
    db.delete(key)
    for item in stored, *db.read("watch", key, revision=revision, count=2):
        assert item.user == "ada" and started - 60 < item.time_ms / 1000 < time.time() + 60


def test_exceeded_quota_is_final(connect, library, secure):
    db = connect(library, [f"https://{secure[0].https}"], **secure.identity("ada"))
    until(lambda: secure[0].call("PUT", f"/quotas?max_keys=1&prefix=full/{library}/", content=b""))
    db.put(f"full/{library}/a".encode())
    for op in "put", "append":
        with fails("quota_exceeded"):
            db.call(op, f"full/{library}/b".encode())


def test_client_certificate(connect, library, secure, key):
    assert connect(library, [f"https://{secure[0].https}"], **secure.identity("ada")).put(key)


def test_tls_settings_mean_tls(connect, library, secure, key, capfd):
    db = connect(library, [secure[0].https], ca=secure.identity("ada")["ca"], token=ADMIN_TOKEN)
    if library == "typescript":  # Its settings have other uses too, so it asks for the scheme.
        db.send("put", key)
        assert db.process.wait() and "has no scheme" in capfd.readouterr().err
    else:
        assert db.put(key)


def test_shell_with_a_certificate_needs_no_scheme(secure):
    ca, cert, key = secure.identity("ada").values()
    command = [BIN / "conuresh", "--server", secure[0].https, "--ca", ca, "--cert", cert, "--key", key, "whoami"]
    assert subprocess.check_output(command).startswith(b"ada")


def test_new_user_logs_in_through_a_lagging_node(connect, library, secure, key):
    leader, user, arrived = secure.leader(), {"name": key.decode(), "password": "a-password"}, threading.Event()
    follower = next(node for node in secure if node is not leader)
    db = connect(
        library, [Proxy(follower, before=lambda _: arrived.set()).url], user=user["name"], password="a-password"
    )
    with follower.paused():
        # The follower needs time for these entries.
        until(lambda: leader.call("PUT", "/kv/ballast", content=bytes(4 << 20)))
        until(lambda: leader.call("POST", "/access", json={"set_user": {**user, "roles": ["app"]}}))
        db.send("put", key)
        arrived.wait()
    assert db.receive()


def test_write_survives_a_revocation_in_flight(connect, library, secure, key):
    user, revocations = {"name": key.decode(), "password": "a-password", "roles": ["app"]}, []

    def revoke(data):
        if b"last" in data and not revocations:
            revocations.append(secure.change_access(set_user=user))

    secure.change_access(set_user=user)
    db = connect(library, [Proxy(secure[0], before=revoke).url], user=user["name"], password=user["password"])
    db.get(key)
    revision = db.put(key, bytes(1 << 20) + b"last" * 2)
    assert revocations and [it.revision for it in db.read("history", key)] == [revision]
