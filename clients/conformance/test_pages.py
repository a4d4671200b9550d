"""Runs the examples of the pages for operators. Each test does what their text asks for, such as restarts."""

import pytest

from transcript import Transcript

CLUSTER = "export CONURE_CLUSTER=127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003"
HEALTHY = "conuresh doctor"


def start(number, flags=""):
    directory = f"data{number}" if number > 1 else "data"
    addresses = f"--raft-addr 127.0.0.1:700{number} --http-addr :808{number} --etcd-addr none"
    return f"conure-db --node-id node{number} --data-dir {directory} {addresses} {flags} 2>node{number}.log &"


def ready(port):
    return f"curl -fs localhost:{port}/readyz"


def signal(name, port):
    """Signals the node that has a port among its arguments."""
    return f"pkill -{name} -f '^conure-db.*:{port} '"


def gone(port):
    return f"! pgrep -f '^conure-db.*:{port} '"


@pytest.fixture
def open_page(tmp_path):
    pages = []

    def open_it(name):
        pages.append(Transcript(f"docs/{name}.md", tmp_path))
        return pages[-1]

    yield open_it
    for page in pages:
        page.close()


def assert_complete(page, tested_elsewhere=()):
    assert {heading for heading, examples in page.remaining.items() if examples} == set(tested_elsewhere)


def restart_cluster(page, flags=""):
    page.stop_all()
    page.do(CLUSTER)
    for number in 1, 2, 3:
        page.do(start(number, flags))
    page.do(HEALTHY, "Healthy: 3 of 3 …")


@pytest.mark.long
def test_operations(open_page):
    page = open_page("OPERATIONS")
    page.run("Local three-node cluster")
    page.do(HEALTHY)
    page.run("Local three-node cluster")
    page.run("Adding a node")
    page.run("Removing a node")
    for command in signal("TERM", 8084), signal("TERM", 8083), gone(8083):
        page.do(command)
    page.run("Changing an address")

    restart_cluster(page, "--set timeouts.drain=1m")
    page.run("Restarts")
    page.do("while sleep 0.2; do curl -s localhost:8081/readyz localhost:8081/kv/color; done >polls &")
    page.do("test $(grep -o green polls | wc -l) -gt 10")
    page.do(signal("TERM", 8081))
    page.run("Draining")

    restart_cluster(page, "--set storage.compression=dictionary")
    page.run("Monitoring")
    page.run("The log")
    page.do("while true; do curl -s -X PUT localhost:8081/kv/orders/$RANDOM -d paid; done >/dev/null &")
    page.run("Overload")
    page.run("Compression")

    restart_cluster(page, "--quota-bytes 1MiB")
    page.do("head -c 600000 /dev/urandom >photo.jpg")
    page.do("conuresh put uploads/$RANDOM --file photo.jpg", "error: …storage_full…", may_fail=True)
    page.run("Size quota")

    page.stop_all()
    page.run("Checking a data directory")
    page.do("rm -r data3 && mkdir data3 && mount -t tmpfs -o size=256m disk data3")
    restart_cluster(page)
    page.do("! cat /dev/zero >data3/filler")
    page.do("head -c 4000000 /dev/urandom >value")
    page.do("conuresh put large/$RANDOM --file value; conuresh doctor | grep disk_full")
    page.run("Full disks and corruption")
    # The steps `containers`, `charts` and `artifacts` have these tools.
    assert_complete(page, ["Docker", "Kubernetes", "Debian package and systemd"])


@pytest.mark.long
def test_backup(open_page):
    page = open_page("BACKUP")
    is_ready = {"conuresh": ready(8081)}

    def lose_cluster():
        page.do("last=$(conuresh put last write | cut -d' ' -f3)")
        page.do('conure-db backups backups | grep " to $last,"')
        page.stop_all()
        page.do("rm -r data")

    page.run("Continuous backup", is_ready)
    for heading in "A backup file", "Monitoring", "A wrong delete", "A wrong delete":
        page.run(heading)
    lose_cluster()
    page.run("A lost cluster", is_ready)
    lose_cluster()
    page.run("Restoring automatically", is_ready)
    page.run("A standby region", {"conuresh": "curl -fs localhost:8082/livez"})

    page.do("conure-db restore --from backups --data-dir data3 --node-id node3")
    page.do(start(3, '--backup-to "$PWD/backups"'))
    page.do("while sleep 1; do for n in 1 3; do conuresh --server 127.0.0.1:808$n put k v; done; done &>/dev/null &")
    page.run("Two clusters in one location")

    page.stop_all()
    page.do("rm -r data")
    page.run("KVS nodes", is_ready)
    page.do("conure-db backups kvs-backups/node1 | grep ' to 2,'")
    page.stop_all()
    page.do("rm -r data")
    page.run("KVS nodes")
    assert_complete(page)


@pytest.mark.long
def test_health(open_page):
    page = open_page("HEALTH")
    restart_cluster(page)
    page.do(signal("KILL", 8083))
    for heading in "Cluster health", "The endpoint", "Problems", "The prediction":
        page.run(heading)

    restart_cluster(page)
    page.do("head -c 1500000 /dev/urandom >value && conuresh put value --file value")
    page.do("head -c 9000000 /dev/zero | curl -s -T - localhost:8081/kv/large", "…value_too_large…", may_fail=True)
    page.run("Reached limits")
    page.do("conuresh compact")
    page.stop_all()
    page.do("rm -f data*/scrub")
    restart_cluster(page, "--set storage.scrub_bytes_per_second=64KiB")
    page.run("Running tasks")
    assert_complete(page)


@pytest.mark.long
def test_kvs(open_page):
    page = open_page("KVS")
    page.run("KVS mode: eventual consistency")
    page.stop_all()
    page.do("rm -r data")
    page.run("Users and roles")
    page.stop_all()
    page.do("rm -r data")
    page.run("Configuration")
    page.run("Environment variables")
    page.do("conure-db kvs deploy/kvs/node2.yaml 2>node2.log &")
    page.run("States of a node")
    page.stop_all()
    page.do("rm -r data")
    for heading in "A store of three nodes", "Removing a node", "Adding a node, or merging two stores":
        page.run(heading)
    page.run("Requests")
    page.run("Guarantees")
    page.stop_all()
    page.do("unset CONURE_SERVER")
    page.run("Running alongside a Raft cluster")
    assert_complete(page)


@pytest.mark.long
def test_coming_from_and_troubleshooting(open_page):
    page = open_page("COMING-FROM")
    page.run("The Go ConureDB")
    page.run("metaStore")
    page.run("Bringing the data over")
    page.stop_all()
    page.do("rm -r data")
    page.run("KVS")
    assert_complete(page)
    page.stop_all()
    page.do("rm -r data deploy")

    page = open_page("TROUBLESHOOTING")
    restart_cluster(page)
    page.do(f"{signal('KILL', 8082)}; {signal('KILL', 8083)}")
    page.run("Troubleshooting")
    assert_complete(page)
