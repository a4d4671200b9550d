"""Routine operations on a cluster: install, scale and update, including while a node is down."""

from conftest import GAP_S, NAME, Release


def test_scaling_and_an_update_with_a_node_down(release: Release) -> None:
    release.run("helm install mydb conuredb-ha --wait")
    release.await_voters(3)
    writer = release.start_writer()

    # The last pod is replaced first. Without it and pod 0 there would be no quorum.
    blocked = release.stop_pod(0)
    output = release.refused("helm upgrade mydb conuredb-ha --set image.tag=next --wait")
    assert f"{NAME}-0 is not ready" in output
    release.agent.blocked.discard(blocked)
    release.await_voters(3)

    # If the pod that is down is replaced first, the update repairs it. No --wait: Helm 4 fails on a crashing pod.
    release.stop_pod(2)
    update = "helm upgrade mydb conuredb-ha --set image.tag=next"
    release.run(f"{update} --set voters.replicas=5")
    release.run(f"kubectl rollout status statefulset {NAME} --timeout=120s")
    release.await_voters(5)

    # Members are removed before their pods are deleted, and rejoin with their old volumes.
    for count in [3, 5]:
        release.run(f"{update} --set voters.replicas={count} --wait")
        release.await_voters(count)
    release.check(writer, GAP_S)
