"""Scenarios that take machines away, and therefore cannot share the cluster. Their volumes work in any zone."""

from conftest import NAME, Release
from kube.machine import Machine
from kube.processes import until

REGIONAL = "--set voters.pvc.storageClassName=regional"
HOSTS = "kubectl get pods -l app.kubernetes.io/component=node -o jsonpath={.items[*].spec.nodeName}"


def test_drains_evict_one_node_at_a_time(release: Release) -> None:
    release.install(REGIONAL)
    writer = release.start_writer()
    assert len(set(release.run(HOSTS).split())) == 3, "each pod must be on its own host"
    try:
        release.run("kubectl drain node1 node2 --force --ignore-daemonsets --delete-emptydir-data")
        release.await_voters(3)
        assert set(release.run(HOSTS).split()) == {"node3"}
    finally:
        release.run("kubectl uncordon node1 node2")
    release.check(writer)


def test_permanent_host_failure_loses_no_data(release: Release) -> None:
    release.install(REGIONAL)
    writer = release.start_writer()
    pod = release.run(HOSTS).split().index("node3")
    Machine(3).kill()
    release.run("kubectl delete node node3")
    host = f"kubectl get pod {NAME}-{pod} --ignore-not-found -o jsonpath={{.spec.nodeName}}"
    until("pod on another host", lambda: release.run(host) in ["node1", "node2"], timeout_s=180)
    release.await_voters(3, pod)
    release.check(writer, may_fail=True)
