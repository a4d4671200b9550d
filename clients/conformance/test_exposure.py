"""Protected mode, as another machine sees it."""

import os
import re
from pathlib import Path

import pytest

from nodes import until

# What a listener does with a request from another machine, while the store has no credentials.
SERVED, REFUSED, LOOPBACK = "served", "refused", "not reachable"
# Plain HTTP at a node with TLS, which `open` does not change.
NEEDS_TLS = "refused without TLS"

HTTP, HTTPS = "http://{}/kv/key", "https://{}/kv/key"
BARE, BARE_EVENTUAL = "http://{}/key", "http://{}/eventual/kv/key"
ETCD = """-d '{{"key":"AA=="}}' http://{}/v3/kv/range"""
SECURE_ETCD = ETCD.replace("http", "https")
PEER = "a node that joins"

RAFT_PORT_REFUSAL = "the Raft port admits other machines only with a cluster secret or TLS"
PUBLIC_RAFT = "--raft-addr :7001 --raft-advertise-addr one.example:7001"
KVS_TLS = "CONURE_TLS_DIR=certs/node1 CONURE_NODE_ID=node1"

# Every listener of every mode: its port, a request, and the outcome.
LISTENERS = {
    "conure-db": [(8081, HTTP, REFUSED), (7001, PEER, LOOPBACK), (2379, ETCD, LOOPBACK)],
    f"conure-db {PUBLIC_RAFT} --etcd-addr :2379 --bare-http-addr :9121": [
        (8081, HTTP, REFUSED),
        (8081, "http://{}/backup", REFUSED),
        (8081, "http://{}/metrics", REFUSED),
        (9121, BARE, REFUSED),
        (2379, ETCD, REFUSED),
        (7001, PEER, REFUSED),
    ],
    "conure-db --eventual --etcd-addr none": [(8081, BARE_EVENTUAL, REFUSED), (7001, PEER, LOOPBACK)],
    "conure-db --tls-dir certs/node1 --etcd-addr :2379": [
        (8443, HTTPS, REFUSED),
        (8081, HTTP, LOOPBACK),
        (2379, SECURE_ETCD, REFUSED),
        (7001, PEER, LOOPBACK),
    ],
    "conure-db metastore --cluster http://one.example:9021 --http-addr :8081": [
        (9121, BARE, REFUSED),
        (8081, HTTP, REFUSED),
        (9021, PEER, REFUSED),
    ],
    "conure-db etcd --http-addr :8081": [(2379, ETCD, LOOPBACK), (2380, PEER, LOOPBACK), (8081, HTTP, REFUSED)],
    "conure-db etcd --listen-client-urls http://0.0.0.0:2379 --advertise-client-urls http://one.example:2379"
    " --listen-client-http-urls http://0.0.0.0:2382 --listen-metrics-urls http://0.0.0.0:2381": [
        (2379, "http://{}/metrics", SERVED),
        (2382, ETCD, SERVED),
        (2381, "http://{}/metrics", SERVED),
        (2380, PEER, LOOPBACK),
    ],
    "conure-db kvs": [(8080, HTTP, LOOPBACK)],
    f"{KVS_TLS} conure-db kvs": [(8080, HTTP, LOOPBACK), (8443, HTTPS, LOOPBACK)],
    f"{KVS_TLS} CONURE_HTTPS_ADDR=:8443 conure-db kvs": [(8080, HTTP, LOOPBACK), (8443, HTTPS, REFUSED)],
    "conure-db kvs public.yaml": [(8080, HTTP, SERVED)],
    f"{KVS_TLS} conure-db kvs public.yaml": [(8080, HTTP, NEEDS_TLS), (8443, HTTPS, SERVED)],
}
# The settings and the flags of etcd mode that open a listener. The commands above use each, or have its default.
SETTINGS = {"raft_addr", "http_addr", "https_addr", "bare_http_addr", "etcd_addr"}
ETCD_FLAGS = {"client-urls", "client-http-urls", "metrics-urls", "peer-urls"}


def listening(machine):
    """Returns the address and port of each TCP listener and bound UDP socket."""
    lines = machine.shell("ss --listening --tcp --udp --numeric --no-header").stdout.splitlines()
    return [line.split()[4].rsplit(":", 1) for line in lines]


def join(other, port):
    other.start(f"conure-db --open --node-id two --raft-addr two.example:7001 --join --cluster one.example:{port}")
    until(lambda: RAFT_PORT_REFUSAL in other.log() or other.status("http://localhost:8081/readyz") == 200)
    return REFUSED if RAFT_PORT_REFUSAL in other.log() else SERVED


def call(other, port, request):
    if request == PEER:
        is_reachable = other.shell(f"</dev/tcp/one.example/{port}").returncode == 0
        return join(other, port) if is_reachable else LOOPBACK
    arguments = request.format(f"one.example:{port}")
    status = other.status(arguments)
    if status == 403:
        body = other.shell(f"curl -sk {arguments}").stdout
        return REFUSED if "CONURE_OPEN=true" in body and "user" in body else NEEDS_TLS
    return {0: LOOPBACK, 200: SERVED, 404: SERVED}.get(status, status)


@pytest.mark.parametrize("is_open", [False, pytest.param(True, marks=pytest.mark.long)])
@pytest.mark.parametrize("command", LISTENERS)
def test_every_listener_from_another_machine(network, command, is_open):
    _, one, other, *_ = network
    one.run("conure-db cert ca; conure-db cert node node1 one.example; echo 'bind_address: 0.0.0.0' >public.yaml")
    one.start(f"CONURE_OPEN={'true' if is_open else ''} {command}")
    ports = {port for port, _, _ in LISTENERS[command]}
    port, request, _ = LISTENERS[command][0]
    until(lambda: one.status(request.format(f"localhost:{port}")) in (200, 404))
    until(lambda: ports <= {int(port) for _, port in listening(one)})
    assert {int(port) for _, port in listening(one)} == ports, "add the new listener to LISTENERS"
    for port, request, outcome in LISTENERS[command]:
        assert call(other, port, request) == (SERVED if is_open and outcome == REFUSED else outcome), request
        if outcome == REFUSED and request in (HTTP, HTTPS):
            assert other.status(request.format(f"one.example:{port}").replace("kv/key", "livez")) == 200


def test_list_has_every_setting_that_opens_a_listener(network):
    settings = re.findall(r"^(?:# )?(\w+_addr):", network[0].shell("conure-db --check-config").stdout, re.M)
    assert {name for name in settings if "advertise" not in name} == SETTINGS
    manual = (Path(__file__).parents[2] / "docs/ETCD.md").read_text()
    assert set(re.findall(r"--listen-([a-z-]+)", manual)) == ETCD_FLAGS


@pytest.mark.parametrize(("command", "count"), [("demo", 6), ("--temporary", 2)])
def test_demo_and_temporary_node_listen_only_on_loopback(network, command, count):
    one = network[1]
    one.start(f"conure-db {command}")
    until(lambda: len(listening(one)) >= count)
    assert {address for address, _ in listening(one)} == {"127.0.0.1"}


def test_first_user_is_created_only_on_the_machine_and_opens_the_store_to_others(network):
    operator, one, *_ = network
    one.restart("conure-db")
    assert "local_only" in operator.shell("conuresh --server one.example:8081 user add eve --admin").stderr
    one.run("echo 'open sesame' | conuresh --server one.example:8081 user add ada --admin --password-file -")
    assert operator.status("http://one.example:8081/kv/key") == 401
    assert operator.status("-u 'ada:open sesame' http://one.example:8081/kv/key") == 404
    one.run("etcdctl --user 'ada:open sesame' auth disable")
    assert operator.status("-u 'ada:open sesame' http://one.example:8081/kv/key") == 403


def test_nodes_with_a_secret_form_a_cluster_that_serves_only_their_machines(network):
    operator, one, two, *_ = network
    command = "CONURE_CLUSTER_SECRET=shared conure-db --node-id $NAME --raft-addr $NAME.example:7001 --eventual"
    one.restart(command)
    two.restart(f"{command} --seeds one.example:8081")
    two.run("conuresh put color blue; conuresh --eventual put color 1")
    one.check("conuresh doctor; conuresh --eventual get color    # 2 of 2 voters")
    assert operator.status("http://two.example:8081/kv/color") == 403


def test_member_that_would_be_cut_off_from_its_peers_refuses_to_start(network):
    _, one, two, *_ = network
    command = "conure-db --node-id $NAME --raft-addr $NAME.example:7001"
    one.restart(f"{command} --open")
    assert RAFT_PORT_REFUSAL in two.refusal(f"{command} --seeds one.example:8081")
    two.restart(f"{command} --open --seeds one.example:8081")
    two.stop()
    assert "CONURE_OPEN=true" in two.refusal(command)
    two.restart(f"{command} --open")


@pytest.mark.skipif("CONURE_DB_0_8" not in os.environ, reason="the step `upgrade` builds that release")
@pytest.mark.parametrize("secret", ["", "shared"])
def test_upgrade_from_0_8_stops_at_the_first_node_until_it_is_told(network, secret):
    operator, *nodes, _ = network
    flags = "--node-id $NAME --raft-addr $NAME.example:7001"
    flags += " --cluster one.example:7001,two.example:7001,three.example:7001"
    programs = os.environ["CONURE_DB_0_8"], "conure-db"
    old, new = (f"CONURE_CLUSTER_SECRET={secret} {program} {flags}" for program in programs)
    for node in nodes:
        node.start(old)
    operator.run("export CONURE_SERVER=one.example:8081,two.example:8081,three.example:8081")
    operator.check("conuresh doctor    # 3 of 3 voters")
    nodes[0].stop()
    assert "CONURE_OPEN=true" in nodes[0].refusal(new)
    operator.run("conuresh put color blue")
    nodes[0].restart(old)
    for node in nodes:
        node.restart(f"{new} --open")
        operator.run("conuresh put color $RANDOM")
    operator.check('conuresh -o json status    # "protocol_level":14')
    if secret:
        nodes[0].restart(new)
        assert operator.status("http://one.example:8081/kv/color") == 403


@pytest.mark.skipif("CONURE_DB_0_8" not in os.environ, reason="the step `upgrade` builds that release")
def test_upgrade_from_0_8_does_not_close_a_plain_port_silently(network):
    operator, one, two, *_ = network
    operator.run("conure-db cert ca; for n in 1 2; do conure-db cert node $n one.example two.example; done")
    flags = "metastore --cluster http://one.example:9021,http://two.example:9021 --set admin_token_file=token"
    for number, node in enumerate([one, two], start=1):
        node.env["CONURE_CLUSTER_SECRET"] = "shared"
        node.run(f"echo 0123456789abcdef >token; cp -r ../operator/certs/{number} tls")
        node.start(f"CONURE_TLS_DIR=tls {os.environ['CONURE_DB_0_8']} {flags} --id {number}")
    put = "curl -f -H 'Authorization: Bearer 0123456789abcdef' -X PUT -d 1 two.example:9121/key"
    operator.check(put)
    two.stop()
    assert "CONURE_PLAIN_HTTP" in two.refusal(f"CONURE_TLS_DIR=tls conure-db {flags} --id 2")
    two.start(f"CONURE_TLS_DIR=tls CONURE_PLAIN_HTTP=true conure-db {flags} --id 2")
    operator.check(put)


def test_etcd_members_on_two_machines_need_no_further_setting(network):
    operator, one, two, *_ = network
    for member in one, two:
        member.start(
            "conure-db etcd --name $NAME --initial-cluster one=http://one.example:2380,two=http://two.example:2380"
            " --listen-peer-urls http://0.0.0.0:2380 --initial-advertise-peer-urls http://$NAME.example:2380"
            " --listen-client-urls http://0.0.0.0:2379 --advertise-client-urls http://$NAME.example:2379"
        )
    operator.check("etcdctl --endpoints two.example:2379 put color blue    # OK")


def test_image_serves_its_gateway_unless_it_runs_in_a_pod(network):
    host, container, other, *_ = network
    dockerfile = (Path(__file__).parents[2] / "Dockerfile").read_text().replace("\\\n", "")
    variables = re.search(r"^ENV (.*)", dockerfile, re.M)[1].replace("/data", "data")
    command = f"{variables} conure-db --node-id=node1 --bootstrap"
    container.run(f"ip route add default via {host.address}")
    container.restart(command)
    published = "--connect-to localhost:8081:one.example:8081"
    host.run(f"curl {published} -X PUT 'http://localhost:8081/kv?key=hello&value=world'    # OK")
    assert host.status("-H 'Host: page.example.com' http://one.example:8081/kv/hello") == 421
    assert other.status(f"{published} http://localhost:8081/kv/hello") == 403
    container.restart(f"KUBERNETES_SERVICE_HOST=10.96.0.1 {command}")
    assert host.status(f"{published} http://localhost:8081/kv/hello") == 403


def test_commands_of_the_replaced_programs_work_as_typed(network):
    _, conuredb, kvs, metastore, _ = network
    for machine, name in (conuredb, "conure-db"), (kvs, "kvs"), (metastore, "metaStore"):
        machine.run(f"ln -s $(command -v conure-db) {name}")
    for number, flag in (1, "--bootstrap"), (2, "--bootstrap=false"):
        addresses = f"--raft-addr=127.0.0.1:700{number} --http-addr=:808{number}"
        conuredb.start(f"./conure-db --node-id=node{number} --data-dir=./data/node{number} {addresses} {flag}")
    kvs.start("./kvs")
    metastore.start("./metaStore --id 1 --cluster http://127.0.0.1:12379 --port 12380")
    member = """-H 'Content-Type: application/json' -d '{"ID":"node2","RaftAddr":"127.0.0.1:7002"}'"""
    conuredb.check(f"curl -f -X POST http://localhost:8081/join {member}")
    conuredb.run("curl -X PUT 'http://localhost:8081/kv?key=hello&value=world'    # OK")
    conuredb.check("curl 'http://localhost:8082/kv?key=hello'    # world")
    kvs.check("""curl -f -X PUT http://localhost:8080/kv/users/john/profile -d '{"name":"John"}'""")
    kvs.run("curl http://localhost:8080/kv/users/john/profile    # John")
    metastore.check("curl -fL http://127.0.0.1:12380/my-key -XPUT -d hello")
    metastore.run("curl -L http://127.0.0.1:12380/my-key    # hello")
