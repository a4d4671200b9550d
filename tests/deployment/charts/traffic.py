"""Routine operations, which must fail no request of a client that uses the Service and never retries."""

import os
from concurrent import futures

import pytest

from conftest import NAME, Release
from kube.processes import until

ETCD = "--set etcd.enabled=true"
UPGRADE = f"helm upgrade mydb charts/conuredb-ha {ETCD}"
pytestmark = pytest.mark.parametrize("run", range(int(os.environ.get("CHARTS_RUNS", "1"))))


def test_update_and_rollback_replace_one_node_at_a_time(release: Release, run: int) -> None:
    release.install(ETCD)
    writer = release.start_writer(uses_etcd=True)
    for command in [f"{UPGRADE} --set image.tag=next --wait", "helm rollback mydb 1 --wait"]:
        fewest = 3
        with futures.ThreadPoolExecutor() as executor:
            changing = executor.submit(release.run, command)
            while not changing.done():
                fewest = min(fewest, release.ready())
                futures.wait([changing], timeout=2)
        changing.result()
        assert fewest == 2
        release.await_voters(3)
    release.check(writer)


def test_scaling(release: Release, run: int) -> None:
    release.install(ETCD)
    writer = release.start_writer(uses_etcd=True)
    # The second time, the nodes rejoin with their old volumes, and one of them leads when it is removed.
    for moves_leader in [False, True]:
        release.run(f"{UPGRADE} --set voters.replicas=5 --wait")
        release.await_voters(5)
        # Until the name servers have the new pods' addresses, some members could not reach such a leader.
        until("all links", lambda: "survives 2 failures" in release.shell(0, "doctor"))
        assert not moves_leader or "OK" in release.shell(0, f"transfer {NAME}-{3 + run % 2}")
        release.run(f"{UPGRADE} --set voters.replicas=3 --wait")
        release.await_voters(3)
        release.run(f"kubectl wait --for=delete --timeout=90s pod/{NAME}-3 pod/{NAME}-4")
    release.check(writer)


def test_deletion_of_each_pod(release: Release, run: int) -> None:
    release.install(ETCD)
    writer = release.start_writer(uses_etcd=True)
    for pod in range(3):
        release.run(f"kubectl delete pod {NAME}-{(pod + run) % 3}")
        release.await_voters(3)
    release.check(writer)


def test_single_node_migrates_to_a_cluster(release: Release, run: int) -> None:
    release.run("helm install old charts/conuredb-single --wait")
    writer = release.start_writer(service="old-conuredb")
    release.follow_readme("From one node to three", 0)
    release.await_voters(3)
    release.check(writer)
    writer = release.start_writer()
    release.follow_readme("From one node to three", 1)
    release.await_voters(3)
    release.check(writer)
