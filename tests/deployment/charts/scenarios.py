"""Further operations and failure scenarios for clusters installed with the charts."""

import functools
import itertools
import re
import socket
import ssl
from concurrent import futures
from pathlib import Path

import pytest

from conftest import GAP_S, NAME, Release, until


@pytest.mark.parametrize("order", list(itertools.permutations(range(3))))
def test_pods_may_start_in_any_order(release: Release, order: tuple[int, ...]) -> None:
    names = [f"{release.namespace}/{NAME}-{pod}" for pod in order]
    release.agent.blocked.update(names)
    release.run("helm install mydb conuredb-ha")
    for pod, name in zip(order, names, strict=True):
        release.agent.blocked.discard(name)
        until(f"start of {name}", functools.partial(release.log, pod))
    release.await_voters(3)
    assert len({release.cluster_id(pod) for pod in order}) == 1


def test_bootstrap_waits_for_all_initial_members(release: Release) -> None:
    missing = f"{release.namespace}/{NAME}-2"
    release.agent.blocked.add(missing)
    release.run("helm install mydb conuredb-ha")
    until("log line about pod 2", lambda: re.search(rf"not in a cluster yet: .*{NAME}-2", release.log(0)))
    assert release.ready() == 0
    assert not release.voters()
    release.agent.blocked.discard(missing)
    release.await_voters(3)


def test_five_pods_started_together_form_one_cluster(release: Release) -> None:
    release.run("helm install mydb conuredb-ha --set voters.replicas=5 --wait")
    release.await_voters(5)
    assert len({release.cluster_id(pod) for pod in range(5)}) == 1


@pytest.mark.parametrize(
    ("command", "count"),
    [
        ("helm install mydb ./conuredb-single --set image.tag=v1.0.0 --set pvc.size=5Gi", 1),
        (
            "helm install mydb ./conuredb-ha --set voters.replicas=5 --set voters.pvc.size=100Gi"
            " --set voters.pvc.storageClassName=fast-ssd --set voters.resources.requests.cpu=500m"
            " --set voters.resources.requests.memory=1Gi",
            5,
        ),
    ],
)
def test_install_commands_of_the_original_conuredb_work(release: Release, command: str, count: int) -> None:
    release.run(command)
    until("first pod", functools.partial(release.log, 0))
    release.await_voters(count)
    release.run("helm test mydb")


def test_update_and_rollback_replace_one_node_at_a_time(release: Release) -> None:
    release.run("helm install mydb conuredb-ha --wait")
    release.await_voters(3)
    writer = release.start_writer()
    for command in ["helm upgrade mydb conuredb-ha --set image.tag=next --wait", "helm rollback mydb 1 --wait"]:
        fewest = 3
        with futures.ThreadPoolExecutor() as executor:
            changing = executor.submit(release.run, command)
            while not changing.done():
                fewest = min(fewest, release.ready())
                futures.wait([changing], timeout=0.1)
        changing.result()
        assert fewest == 2
        release.await_voters(3)
    release.check(writer, GAP_S)


def test_broken_image_affects_one_node_until_rollback(release: Release) -> None:
    release.run("helm install mydb conuredb-ha --wait")
    release.await_voters(3)
    writer = release.start_writer()
    release.refused("helm upgrade mydb conuredb-ha --set image.tag=broken --wait --timeout=30s")
    assert release.ready() == 2
    release.run("helm rollback mydb 1 --wait")
    release.await_voters(3)
    release.check(writer, GAP_S)


def test_first_pod_rejoins_after_losing_its_volume(release: Release) -> None:
    release.run("helm install mydb conuredb-ha --wait")
    release.await_voters(3)
    cluster = release.cluster_id()
    writer = release.start_writer()
    lose = f"kubectl delete pvc/data-{NAME}-0 pod/{NAME}-0"
    release.run(lose)
    release.await_voters(3)
    assert release.cluster_id() == cluster

    # While its peers are down, the pod must not bootstrap a new cluster.
    blocked = [release.stop_pod(pod) for pod in [1, 2]]
    release.run(lose)
    waiting = rf"not in a cluster yet: .*{NAME}-1.*{NAME}-2"
    until("log line about the other pods", lambda: re.search(waiting, release.log(0)))
    release.agent.blocked.difference_update(blocked)
    release.await_voters(3)
    assert release.cluster_id() == cluster
    release.check(writer, longest_gap_s=120)


def test_permanent_host_failure_loses_no_data(release: Release) -> None:
    release.run("helm install mydb conuredb-ha --wait")
    release.await_voters(3)
    writer = release.start_writer()
    host = release.run(f"kubectl get pod {NAME}-1 -o jsonpath={{.spec.nodeName}}")
    release.stop_pod(1)
    release.run(f"kubectl delete node {host}")
    elsewhere = f"kubectl get pod {NAME}-1 --ignore-not-found -o jsonpath={{.spec.nodeName}}"
    try:
        until("pod on another host", lambda: release.run(elsewhere) not in ("", host), timeout_s=120)
    finally:
        release.agent.register(host)
    release.await_voters(3, pod=1)
    release.check(writer, GAP_S)


def test_drains_evict_one_node_at_a_time(release: Release) -> None:
    release.run("helm install mydb conuredb-ha --wait")
    release.await_voters(3)
    writer = release.start_writer()
    hosts = release.run("kubectl get pods -o jsonpath={.items[*].spec.nodeName}").split()
    assert len(set(hosts)) == 3, "each pod must be on its own host"
    try:
        release.run(f"kubectl drain {hosts[0]} {hosts[1]} --force --ignore-daemonsets --delete-emptydir-data")
        release.await_voters(3)
        assert set(release.run("kubectl get pods -o jsonpath={.items[*].spec.nodeName}").split()) == {hosts[2]}
    finally:
        release.run(f"kubectl uncordon {hosts[0]} {hosts[1]}")
    release.check(writer, GAP_S)


def test_stopped_cluster_restarts_with_its_data(release: Release) -> None:
    release.run("helm install mydb conuredb-ha --wait")
    release.await_voters(3)
    cluster = release.cluster_id()
    writer = release.start_writer()
    release.run("kubectl delete pod --all")
    release.await_voters(3)
    release.run(f"kubectl scale statefulset {NAME} --replicas=0")
    until("deletion of all pods", lambda: not release.run("kubectl get pods -o name"))
    # No node is reachable for the pre-update check, and there is no quorum to lose.
    release.run("helm upgrade mydb conuredb-ha --wait")
    release.await_voters(3)
    assert release.cluster_id() == cluster
    release.check(writer, longest_gap_s=120)


@pytest.mark.parametrize("chart", ["conuredb-single", "conuredb-ha"])
def test_reinstall_recovers_the_data(release: Release, chart: str) -> None:
    count = 1 if chart == "conuredb-single" else 3
    release.run(f"helm install mydb {chart} --wait")
    release.await_voters(count)
    cluster = release.cluster_id()
    release.run("helm test mydb")
    assert "OK" in release.shell(0, "put kept 'what was written'")
    release.run("helm uninstall mydb --wait")
    until("deletion of all pods", lambda: not release.run(f"kubectl get pod {NAME}-0 --ignore-not-found -o name"))
    release.run(f"helm install mydb {chart} --wait")
    release.await_voters(count)
    assert release.cluster_id() == cluster
    assert release.shell(0, "get kept") == "what was written"

    [delete] = re.findall(r"^ +(kubectl .* delete .*)$", release.run("helm get notes mydb"), re.MULTILINE)
    release.run("helm uninstall mydb --wait")
    release.run(delete)
    assert not release.run("kubectl get pvc,secret -o name")


def test_tls_is_enabled_without_downtime_and_renewed_without_restart(release: Release, tmp_path: Path) -> None:
    hosts = f"'*.{NAME}-peers.{release.namespace}.svc' {NAME}.{release.namespace}.svc"
    certify = f"$CONURE_PROGRAMS/conure-db cert node mydb {hosts} --shared --dir {tmp_path}"
    secret = f"kubectl create secret generic mydb-tls --from-file={tmp_path}/mydb --dry-run=client -o yaml"
    put = f"{secret} | kubectl apply -f -"
    release.run(f"$CONURE_PROGRAMS/conure-db cert ca --dir {tmp_path} && {certify}")
    release.run(put)
    release.run("helm install mydb conuredb-ha --wait")
    release.await_voters(3)

    writer = release.start_writer()
    release.run("helm upgrade mydb conuredb-ha --set tls.existingSecret=mydb-tls,tls.mixed=true --wait")
    release.check(writer, GAP_S)
    trusted = ssl.create_default_context(cafile=tmp_path / "ca.crt")
    # The writer connects to pods by IP address.
    trusted.check_hostname = False
    writer = release.start_writer(trusted)
    release.run("helm upgrade mydb conuredb-ha --set tls.existingSecret=mydb-tls --wait")
    release.run("helm test mydb")
    address = release.run(f"kubectl get pod {NAME}-0 -o jsonpath={{.status.podIP}}")
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection((address, 8081))

    pods = release.run("kubectl get pods -o jsonpath={.items[*].metadata.uid}")
    before = ssl.get_server_certificate((address, 8443))
    release.run(f"{certify} --force")
    release.run(put)
    until("new certificate", lambda: ssl.get_server_certificate((address, 8443)) != before)
    assert release.run("kubectl get pods -o jsonpath={.items[*].metadata.uid}") == pods
    release.check(writer, GAP_S)


def test_admin_token_requires_authentication_from_the_start(release: Release) -> None:
    release.run("kubectl create secret generic admin --from-literal=token=a-long-random-text-of-the-admin")
    auth = "--set auth.adminTokenSecret=admin"
    release.run(f"helm install mydb conuredb-ha {auth} --wait")
    release.run("helm test mydb")
    assert not release.shell(0, "get greeting"), "an unauthenticated read must fail"
    credentials = "--token-file /etc/conuredb/admin/token"
    assert "OK" in release.shell(0, f"{credentials} put greeting hello")
    release.run(f"helm upgrade mydb conuredb-ha {auth} --set voters.replicas=5 --wait")
    assert release.shell(0, f"{credentials} members").count(NAME) >= 5


def test_root_password_closes_a_new_cluster_and_serves_the_jobs(release: Release) -> None:
    release.run("kubectl create secret generic root --from-literal=password=first-password")
    auth = "--set auth.rootPasswordSecret=root"
    release.run(f"helm install mydb conuredb-ha {auth} --wait")
    assert not release.shell(0, "put greeting hello"), "an unauthenticated write must fail"
    release.run(f"helm upgrade mydb conuredb-ha {auth} --wait")
    release.run("helm test mydb")


def test_upgrade_enables_authentication(release: Release) -> None:
    release.run("helm install mydb conuredb-ha --wait")
    release.await_voters(3)
    release.run("kubectl create secret generic admin --from-literal=token=a-long-random-text-of-the-admin")
    release.run("helm upgrade mydb conuredb-ha --set auth.adminTokenSecret=admin --wait")
    release.run("helm test mydb")
    assert not release.shell(0, "get greeting"), "an unauthenticated read must fail"


def test_printed_commands_expand_the_volumes(release: Release) -> None:
    release.run("helm install mydb conuredb-ha --wait")
    release.await_voters(3)
    writer = release.start_writer()
    assert "volumes cannot be shrunk" in release.refused("helm upgrade mydb conuredb-ha --set voters.pvc.size=9Gi")
    upgrade = "helm upgrade mydb conuredb-ha --set voters.pvc.size=20Gi --wait"
    commands = re.findall(r"^ +(kubectl .+)$", release.refused(upgrade), re.MULTILINE)
    assert len(commands) == 4
    for command in commands:
        release.run(command)
    release.run(upgrade)
    sizes = release.run("kubectl get pvc -o jsonpath={.items[*].status.capacity.storage}")
    assert sizes.split() == ["20Gi"] * 3
    release.check(writer, GAP_S)


def test_backup_and_restore(release: Release) -> None:
    release.run("helm install mydb conuredb-ha --set backup.schedule='0 3 * * *' --set backup.keep=2 --wait")
    release.await_voters(3)
    assert "OK" in release.shell(0, "put kept before")
    for number in range(3):
        release.run(f"kubectl create job --from=cronjob/{NAME}-backup backup-{number}")
        release.run(f"kubectl wait --for=condition=complete --timeout=60s job/backup-{number}")
    volume = release.run(f"kubectl get pvc {NAME}-backup -o jsonpath={{.spec.volumeName}}")
    folder = release.run(f"kubectl get pv {volume} -o jsonpath={{.spec.hostPath.path}}")
    assert len(release.run(f"ls {folder}").split()) == 2

    cluster = release.cluster_id()
    assert "OK" in release.shell(0, "put kept later")
    restore = f"kubectl create job --from=cronjob/{NAME}-restore"
    release.run(f"{restore} too-early")
    release.run("kubectl wait --for=condition=failed --timeout=60s job/too-early")
    assert "A node is still running" in release.run("kubectl logs job/too-early")
    release.run(f"kubectl scale statefulset {NAME} --replicas=0")
    release.run("kubectl wait --for=delete pod -l app.kubernetes.io/component=node --timeout=60s")
    release.run(f"kubectl delete pvc data-{NAME}-1 data-{NAME}-2")
    release.run(f"{restore} restore")
    release.run("kubectl wait --for=condition=complete --timeout=60s job/restore")
    release.run(f"kubectl scale statefulset {NAME} --replicas=3")
    release.await_voters(3)
    assert release.cluster_id() != cluster
    assert release.shell(2, "get kept") == "before"


def test_single_node_migrates_to_a_cluster_without_downtime(release: Release) -> None:
    release.run("helm install old conuredb-single --wait")
    secret = "--set clusterSecret.existingSecret=old-conuredb-cluster-secret"
    release.run(f"helm install mydb conuredb-ha {secret} --set joinExisting={{http://old-conuredb:8081}} --wait")
    nodes = [f"{NAME}-{pod}" for pod in range(3)]
    until("cluster of four", lambda: release.voters() == [*nodes, "old-conuredb-0"])
    writer = release.start_writer()
    assert "OK" in release.shell(0, "remove old-conuredb-0")
    release.run("helm uninstall old --wait")
    release.run(f"helm upgrade mydb conuredb-ha {secret} --wait")
    release.await_voters(3)
    release.check(writer, GAP_S)
