"""Clusters on one machine, with the ports and flags that etcd's guide to local clusters uses."""

import json
import os
import re
from pathlib import Path

from processes import sh, until

PORTS = {"infra1": (2379, 12380), "infra2": (22379, 22380), "infra3": (32379, 32380)}
CLUSTER = ",".join(f"{name}=http://127.0.0.1:{peer}" for name, (_, peer) in PORTS.items())


def start_cluster(servers, program="etcd", suffix="etcd"):
    for name, ports in PORTS.items():
        client, peer = (f"http://127.0.0.1:{port}" for port in ports)
        servers.start(
            name,
            f"{program} --name {name} --data-dir {name}.{suffix} --initial-cluster {CLUSTER}"
            f" --listen-client-urls {client} --advertise-client-urls {client}"
            f" --listen-peer-urls {peer} --initial-advertise-peer-urls {peer} --initial-cluster-token local"
            " --initial-cluster-state new --enable-pprof --logger=zap --log-outputs=stderr",
        )
    until(lambda: sh("etcdctl member list").count("2379, false") == 3)


def test_defaults_with_the_variables_of_a_service(servers):
    servers.start("etcd", "env DAEMON_ARGS= ETCD_NAME=host.example ETCD_DATA_DIR=etcd/default etcd")
    until(lambda: sh("etcdctl put foo bar"))
    assert "started, host.example, http://localhost:2380, http://localhost:2379" in sh("etcdctl member list")
    assert {line.split()[3] for line in sh("ss -ltnH").splitlines()} == {"127.0.0.1:2379", "127.0.0.1:2380"}


def test_alert_fires_only_when_the_quorum_is_lost(servers):
    start_cluster(servers)
    rule = {"alert": "NoLeader", "expr": 'etcd_server_has_leader{job="etcd"} == 0', "for": "5s"}
    Path("rules.yml").write_text(json.dumps({"groups": [{"name": "etcd", "rules": [rule]}]}))
    targets = [f"127.0.0.1:{client}" for client, _ in PORTS.values()]
    config = {
        "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
        "rule_files": ["rules.yml"],
        "scrape_configs": [{"job_name": "etcd", "static_configs": [{"targets": targets}]}],
    }
    Path("prometheus.yml").write_text(json.dumps(config))
    servers.start("prometheus", "prometheus --config.file=prometheus.yml --storage.tsdb.path=tsdb")

    def query(text):
        return json.loads(sh(f"curl -sf 127.0.0.1:9090/api/v1/query --data-urlencode 'query={text}'"))["data"]["result"]

    until(lambda: query("sum(etcd_server_has_leader) == 3"))
    until(lambda: query("histogram_quantile(0.99, rate(etcd_network_peer_round_trip_time_seconds_bucket[1m])) > 0"))
    servers.kill("infra1")
    until(lambda: query("max_over_time(up[10s]) == 0") and query("sum(etcd_server_has_leader) == 2"))
    fired = 'count_over_time(ALERTS{alertstate="firing"}[1h])'
    assert not query(fired)
    servers.kill("infra2")
    until(lambda: query(fired))


def test_runbook_moves_a_cluster_from_etcd_and_back(servers, monkeypatch):
    page = (Path(__file__).parents[3] / "docs/guides/migrating-from-etcd.md").read_text()
    rehearse, verify, save, restore, compare, restore_back = re.findall(r"```sh\n(.*?)```", page, re.DOTALL)
    # The operator's shell keeps its functions and variables.
    save, compare = f"{save}\n{{ declare -f; declare -p REV KEYS; }} >shell", f". ./shell\n{compare}"

    start_cluster(servers, os.environ["REAL_ETCD"])
    sh(r"""
        for n in $(seq 20); do etcdctl put "app/$((n % 7))" "$n"; done
        printf 'a\0\377\n' | etcdctl put binary
        etcdctl del app/3
        etcdctl put leased 1 --lease "$(etcdctl lease grant 900 | cut -d' ' -f2)"
        etcdctl role add admin; etcdctl role grant-permission admin read --prefix app/
        etcdctl user add app:pässword; etcdctl user grant-role app admin
        etcdctl user add root:secret; etcdctl auth enable
    """)
    monkeypatch.setenv("ETCDCTL_USER", "root:secret")
    assert "\nready to migrate" in sh(f"FLAGS=--data-dir=infra2.new\n{rehearse}")
    sh("etcdctl put later 1")
    assert sh(verify) == "equal\n"
    sh(save)
    servers.kill(*PORTS)
    assert "is now named etcd-admin" in sh(f"NAME=infra2 NEW_DIR=infra2.new\n{restore}")
    start_cluster(servers, suffix="new")
    assert sh(compare) == "equal\n"
    assert sh("ETCDCTL_USER=app:pässword etcdctl get app/0") == "app/0\n14\n"
    assert "permission denied" in sh("! ETCDCTL_USER=app:pässword etcdctl put app/0 1 2>&1")

    sh("etcdctl put app/0 changed")
    sh(save)
    servers.kill(*PORTS)
    monkeypatch.delenv("ETCDCTL_USER")
    for name, (_, peer) in PORTS.items():
        sh(f"NAME={name} NEW_DIR={name}.back CLUSTER={CLUSTER} PEER_URL=http://127.0.0.1:{peer}\n{restore_back}")
    start_cluster(servers, os.environ["REAL_ETCD"], "back")
    assert sh(compare) == "equal\n"
    assert sh("etcdctl get app/0") == "app/0\nchanged\n"
