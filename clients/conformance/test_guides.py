"""Runs the `sh` blocks of docs/guides. The test itself does what their text asks for, such as restarts."""

import re
import shutil
from pathlib import Path

import pytest

from nodes import until

GUIDES = Path(__file__).parents[2] / "docs/guides"
OPEN_CLUSTER = """cat >conure-db.yml <<EOF
node_id: $NAME
raft_addr: ":7001"
raft_advertise_addr: $NAME.example:7001
cluster: [one.example:7001, two.example:7001, three.example:7001]
open: true
EOF"""


def blocks(guide):
    return re.findall(r"^```sh\n(.*?)^```", (GUIDES / f"{guide}.md").read_text(), re.S | re.M)


def copy_settings(operator, node):
    shutil.copy(operator.directory / f"cluster/{node.name}.yml", node.directory / "conure-db.yml")


def add_machine(operator, node):
    operator.run(blocks("three-machines")[4])
    copy_settings(operator, node)
    node.restart()


@pytest.fixture
def machines(network):
    """Yields the operator's machine, the three of a running cluster, and a spare one."""
    operator, *nodes, spare = network
    create, start, check, *_ = blocks("three-machines")
    operator.run(create)
    for node in reversed(nodes):
        copy_settings(operator, node)
        node.start(start)
    operator.check(check)
    operator.check("conuresh put color blue")
    yield operator, nodes, spare
    operator.check("conuresh get color    # blue")


def test_three_machines(machines):
    operator, nodes, four = machines
    *_, connect, _, renew = blocks("three-machines")
    assert four.status("https://one.example:8443/kv/color") == 401
    assert four.status("http://one.example:8081/livez") == 0
    assert nodes[0].status("http://localhost:8081/kv/color") == 401
    operator.run(connect)
    operator.run("CONURE_TOKEN=$SHOP_TOKEN conuresh whoami    # shop")
    operator.run('curl -k -u "root:$(cat cluster/operator/password)" https://two.example:8443/kv/color    # blue')
    add_machine(operator, four)
    operator.check("conuresh doctor    # 4 of 4 voters")

    def certificate():
        return operator.shell("openssl s_client -connect one.example:8443 </dev/null | openssl x509").stdout

    before = certificate()
    operator.run(renew)
    for node in *nodes, four:
        copy_settings(operator, node)
    until(lambda: certificate() not in ("", before))


@pytest.mark.long
def test_securing_and_a_slow_cluster(network):
    operator, *nodes, _ = network
    certify, allow_tls, require_tls, add_users, close, check = blocks("securing")
    for node in nodes:
        node.run(OPEN_CLUSTER)
        node.start()
    operator.check("conuresh --server one.example:8081 doctor    # 3 of 3 voters")
    operator.run(certify)
    for change in allow_tls, require_tls:
        for node in nodes:
            shutil.copytree(operator.directory / "certs" / node.name, node.directory / "tls", dirs_exist_ok=True)
            shutil.copy(operator.directory / "secret", node.directory)
            node.run(change)
            node.restart()
    operator.run(add_users)
    for node in nodes:
        node.run(close)
        node.restart()
    for block in check, *blocks("slow-cluster"):
        operator.check(block)


def test_sharing(machines):
    operator, _, _ = machines
    for line in "".join(blocks("sharing")).splitlines():
        operator.check(line)


@pytest.mark.long
def test_replacing_a_node(machines):
    operator, [one, _, three], four = machines
    start, remove, check = blocks("replacing-a-node")
    one.lose_disk()
    one.restart(start)
    operator.check(check)
    three.lose_disk()
    operator.run(remove)
    add_machine(operator, four)
    operator.check(check)


def rehearse(operator, machine, member):
    restore, start, recover, check = blocks("rehearsing")
    password = (operator.directory / "cluster/operator/password").read_text().strip()
    member.stop()
    shutil.copytree(member.directory / "data", machine.directory / "member")
    member.restart()
    for create, name in (restore, "copy"), (recover, member.name):
        machine.run(create)
        machine.start(start.replace("copy", name))
        machine.check(f"export CONURE_USER=root CONURE_PASSWORD={password}\n{check}")
        machine.stop()
        shutil.rmtree(machine.directory / "rehearsal")
    operator.check("conuresh doctor")


@pytest.mark.long
def test_bucket_and_a_lost_quorum(machines, tmp_path):
    operator, [one, survivor, three], spare = machines
    configure, check_backup = blocks("bucket")
    (tmp_path / "bucket").mkdir()
    for node in one, survivor, three:
        node.run(configure)
        node.restart()
    operator.check(check_backup)
    rehearse(operator, spare, survivor)
    inspect, recover, check = blocks("lost-quorum")
    one.lose_disk()
    three.lose_disk()
    survivor.stop()
    survivor.run(inspect, status=1)
    survivor.run(recover)
    for node in survivor, one, three:
        node.restart()
    operator.check(check + check_backup)


@pytest.mark.long
def test_upgrading(machines):
    operator, [one, two, three], _ = machines
    prepare, wait, check = blocks("upgrading")
    operator.run(prepare)
    for node in two, three, one:
        node.stop()
        node.start()
        node.run(wait)
    operator.run(check)


def test_kvs_on_three_machines(network):
    operator, *nodes, _ = network
    prepare, configure, start, check, await_copy, retire = blocks("kvs-three-machines")
    operator.run(prepare)
    for node in nodes:
        for name in "secret", "users.yaml":
            shutil.copy(operator.directory / name, node.directory)
        node.run(configure)
        node.start(start)
    operator.check(check)
    nodes[0].lose_disk()
    nodes[0].start(start)
    operator.run(await_copy)
    remove, confirm = retire.splitlines()
    operator.run(remove)
    operator.check(confirm)
