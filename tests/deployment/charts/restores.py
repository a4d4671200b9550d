"""Backups, and restores with restore.sh."""

import json
from pathlib import Path

from conftest import NAME, Release
from kube.machine import GATEWAY
from kube.processes import start, until

RESTORE = f"charts/restore.sh {NAME}"
CLAIMS = "kubectl get pvc -o jsonpath={.items[*].metadata.uid}"


def volume(release: Release, claim: str, field: str) -> str:
    name = release.run(f"kubectl get pvc {claim} -o jsonpath={{.spec.volumeName}}")
    return release.run(f"kubectl get pv {name} -o jsonpath={{.spec.{field}}}")


def test_scheduled_backup_is_restored_twice_from_another_zone(release: Release) -> None:
    release.run("kubectl create secret generic key --from-literal=key=$(openssl rand -hex 32)")
    release.install("--set encryption.keySecret=key")
    assert "OK" in release.shell(0, "put kept before")
    # The backups' claim is created in advance, to choose its zone.
    host = release.run(f"kubectl get pod {NAME}-1 -o jsonpath={{.spec.nodeName}}")
    assert host != release.run(f"kubectl get pod {NAME}-0 -o jsonpath={{.spec.nodeName}}")
    values = "--set encryption.keySecret=key,backup.schedule=@daily,backup.keep=2"
    claim = f"helm template mydb charts/conuredb-ha {values} | kubectl apply --dry-run=client -o json -f -"
    [document] = [it for it in json.loads(release.run(claim))["items"] if it["kind"] == "PersistentVolumeClaim"]
    document["metadata"]["annotations"]["volume.kubernetes.io/selected-node"] = host
    (release.folder / "claim.json").write_text(json.dumps(document))
    release.run("kubectl create -f claim.json")
    release.run(f"helm upgrade mydb charts/conuredb-ha {values} --take-ownership --wait")
    assert host in volume(release, f"{NAME}-backup", "nodeAffinity")
    assert "no backup yet" in release.refused(RESTORE)
    for number in range(3):
        release.run(f"kubectl create job --from=cronjob/{NAME}-backup backup-{number}")
        release.run(f"kubectl wait --for=condition=complete --timeout=90s job/backup-{number}")
    older, latest = sorted(Path(volume(release, f"{NAME}-backup", "local.path")).glob("*.backup"))

    for command in [RESTORE, f"{RESTORE} {older.name}"]:
        cluster = release.cluster_id()
        assert "OK" in release.shell(0, "put kept later")
        release.run(command)
        release.await_voters(3)
        assert release.cluster_id() != cluster
        assert release.shell(2, "get kept") == "before"

    claims, cluster = release.run(CLAIMS), release.cluster_id()
    latest.write_bytes(latest.read_bytes()[:-1])
    assert "Nothing was changed" in release.refused(RESTORE)
    assert (release.ready(), release.run(CLAIMS), release.cluster_id()) == (3, claims, cluster)

    # These are what an interrupted restore and a running one leave.
    release.run(f"kubectl scale statefulset {NAME} --replicas=0")
    assert "the nodes are still stopped" in release.refused(RESTORE)
    release.run(f"kubectl run {NAME}-restore --image=conuredb/conuredb:broken")
    assert "another restore is running" in release.refused(RESTORE)


def test_readme_backs_up_and_restores(release: Release) -> None:
    release.follow_readme("Backups", 0)
    assert "OK" in release.shell(0, "put later value")
    release.follow_readme("Restoring", 0)
    release.await_voters(3)
    assert "OK" in release.shell(1, "put later again --if-absent")


def test_continuous_backup_is_restored_and_a_failure_changes_nothing(release: Release) -> None:
    (release.folder / "buckets/acme").mkdir(parents=True)
    log = release.folder / "bucket.log"
    key, secret = "test-access-key", "test-secret-key"
    server = start(log, "rclone", "serve", "s3", "buckets", f"--addr={GATEWAY}:9000", f"--auth-key={key},{secret}")
    variables = f"--from-literal=AWS_ACCESS_KEY_ID={key} --from-literal=AWS_SECRET_ACCESS_KEY={secret}"
    release.run(f"kubectl create secret generic aws {variables}")
    values = f"--set 'continuousBackup.location=s3://acme/prod?endpoint=http://{GATEWAY}:9000'"
    values += " --set continuousBackup.credentialsSecret=aws,continuousBackup.restoreIfEmpty=true"
    try:
        release.install(values)
        until("a snapshot", lambda: list(release.folder.glob("buckets/**/end-*")))
        assert "OK" in release.shell(0, "put kept first")
        claims, cluster = release.run(CLAIMS), release.cluster_id()
        assert "keep their data" in release.refused(f"{RESTORE} --continuous --revision 1000000")
        release.await_voters(3)
        assert (release.run(CLAIMS), release.cluster_id()) == (claims, cluster)

        release.follow_readme("Restoring", 1)
        release.await_voters(3)
        assert release.cluster_id() != cluster
        assert release.shell(2, "get kept") == "first"

        # All volumes are lost.
        assert "OK" in release.shell(0, "put kept second")
        release.run("helm uninstall mydb --wait && kubectl delete pvc --all")
        release.install(values)
        assert release.shell(1, "get kept") == "second"
    finally:
        server.kill()
