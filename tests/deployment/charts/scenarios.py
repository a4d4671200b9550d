"""Installations, and updates that meet faults."""

import functools
import re

import pytest

from conftest import NAME, Release
from kube.processes import until
from templates import PRODUCTION

UPGRADE = "helm upgrade mydb charts/conuredb-ha"
DEVELOPMENT = "voters: {replicas: 3, resources: {requests: {cpu: 100m, memory: 128Mi}}, pvc: {size: 1Gi}}"


@pytest.mark.parametrize("order", [(0, 1, 2), (1, 2, 0), (2, 0, 1)])
def test_bootstrap_waits_for_all_initial_members_in_any_order(release: Release, order: tuple[int, ...]) -> None:
    release.withhold_volumes(*order[1:])
    release.run("helm install mydb charts/conuredb-ha")
    for started, pod in enumerate(order[:2], start=1):
        waiting = rf"not in a cluster yet.*{NAME}-{order[2]}"
        until(f"the log of pod {pod}", functools.partial(_has_logged, release, pod, waiting))
        assert release.ready() == 0
        assert not release.voters(pod)
        release.withhold_volumes(*order[started + 1 :])
    release.await_voters(3)
    assert len({release.cluster_id(pod) for pod in order}) == 1


def _has_logged(release: Release, pod: int, pattern: str) -> bool:
    return bool(re.search(pattern, release.log(pod)))


@pytest.mark.parametrize(("values", "count"), [(DEVELOPMENT, 3), (PRODUCTION, 5)], ids=["development", "production"])
def test_values_files_of_the_original_conuredb_run_in_256_mib(release: Release, values: str, count: int) -> None:
    (release.folder / "values.yaml").write_text(values)
    memory = "voters.resources.requests.memory=128Mi,voters.resources.limits.memory=256Mi"
    release.install(f"--values values.yaml --set {memory}", count)
    assert len({release.cluster_id(pod) for pod in range(count)}) == 1
    # Each node stores more than its limit.
    put = "head -c 1000000 /dev/urandom >/data/value; conuresh put large/$n --file /data/value"
    release.run(f"kubectl exec {NAME}-0 -- sh -ec 'for n in $(seq 300); do {put}; done'")
    release.run("helm test mydb")
    restarts = "jsonpath={.items[*].status.containerStatuses[*].restartCount}"
    assert set(release.run(f"kubectl get pods -o {restarts}").split()) == {"0"}


def test_update_with_a_node_down(release: Release) -> None:
    release.install()
    writer = release.start_writer()

    # The last pod is replaced first. Without it and pod 0 there would be no quorum.
    release.break_pods(0)
    assert f"{NAME}-0 is not ready" in release.refused(f"{UPGRADE} --set image.tag=next --wait")
    release.repair_pods(0)
    release.await_voters(3)

    # If the pod that is down is replaced first, the update repairs it. No --wait: Helm 4 fails on a crashing pod.
    release.break_pods(2)
    release.run(f"{UPGRADE} --set image.tag=next")
    release.run(f"kubectl rollout status statefulset {NAME} --timeout=300s")
    release.await_voters(3)
    release.check(writer, may_fail=True)


def test_broken_image_affects_one_node_until_rollback(release: Release) -> None:
    release.install()
    writer = release.start_writer()
    release.run(f"{UPGRADE} --set image.tag=broken")
    crashes = f"kubectl get pod {NAME}-2 --ignore-not-found -o jsonpath={{..lastState.terminated.exitCode}}"
    until("a crash", lambda: release.run(crashes) == "1")
    assert release.ready() == 2
    release.run("helm rollback mydb 1")
    release.await_voters(3)
    release.check(writer)


def test_first_pod_rejoins_after_losing_its_volume(release: Release) -> None:
    release.install()
    cluster = release.cluster_id()
    writer = release.start_writer()
    lose = f"kubectl delete pvc/data-{NAME}-0 pod/{NAME}-0"
    release.run(lose)
    release.await_voters(3)
    assert release.cluster_id() == cluster
    release.check(writer)

    # While its peers are down, the pod must not bootstrap a new cluster.
    writer = release.start_writer()
    release.break_pods(1, 2)
    release.run(lose)
    until("log line about the others", lambda: _has_logged(release, 0, rf"not in a cluster yet.*{NAME}-1.*{NAME}-2"))
    release.repair_pods(1, 2)
    release.await_voters(3)
    assert release.cluster_id() == cluster
    release.check(writer, may_fail=True)


def test_stopped_cluster_restarts_with_its_data(release: Release) -> None:
    release.install()
    cluster = release.cluster_id()
    writer = release.start_writer()
    release.run("kubectl delete pod --all")
    release.await_voters(3)
    release.run(f"kubectl scale statefulset {NAME} --replicas=0")
    until("deletion of all pods", lambda: not release.run("kubectl get pods -o name"))
    # No node is reachable for the pre-update check, and there is no quorum to lose.
    release.run(f"{UPGRADE} --wait")
    release.await_voters(3)
    assert release.cluster_id() == cluster
    release.check(writer, may_fail=True)


@pytest.mark.parametrize(
    ("chart", "count"), [("conuredb-single --set image.tag=v1.0.0 --set pvc.size=5Gi", 1), ("conuredb-ha", 3)]
)
def test_reinstall_recovers_the_data(release: Release, chart: str, count: int) -> None:
    release.run(f"helm install mydb charts/{chart} --wait")
    release.await_voters(count)
    cluster = release.cluster_id()
    release.run("helm test mydb")
    assert "OK" in release.shell(0, "put kept 'what was written'")
    release.run("helm uninstall mydb --wait")
    until(
        "deletion of the pods", lambda: not release.run("kubectl get pod -l app.kubernetes.io/component=node -o name")
    )
    release.run(f"helm install mydb charts/{chart} --wait")
    release.await_voters(count)
    assert release.cluster_id() == cluster
    assert release.shell(0, "get kept") == "what was written"

    [delete] = re.findall(r"^ +(kubectl .* delete .*)$", release.run("helm get notes mydb"), re.MULTILINE)
    release.run("helm uninstall mydb --wait")
    release.run(delete)
    assert not release.run("kubectl get pvc,secret -o name")


def test_printed_commands_expand_the_volumes(release: Release) -> None:
    release.install()
    writer = release.start_writer()
    assert "volumes cannot be shrunk" in release.refused(f"{UPGRADE} --set voters.pvc.size=9Gi")
    upgrade = f"{UPGRADE} --set voters.pvc.size=20Gi --wait"
    commands = re.findall(r"^ +(kubectl .+)$", release.refused(upgrade), re.MULTILINE)
    assert len(commands) == 4
    for command in commands:
        release.run(command)
    release.run(upgrade)
    sizes = "kubectl get pvc -o jsonpath={.items[*].status.capacity.storage}"
    until("larger volumes", lambda: release.run(sizes).split() == ["20Gi"] * 3)
    release.check(writer)
