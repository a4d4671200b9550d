"""Renders the charts with Helm and checks the manifests against the Kubernetes schemas and the README.

    pytest tests/deployment/charts/templates.py

needs `helm` on the PATH, and no cluster.
"""

import json
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import kubernetes_validate  # type: ignore[import-untyped]
import pytest
import yaml

ROOT = Path(__file__).parents[3]
HA, SINGLE = "conuredb-ha", "conuredb-single"
OLDEST, NEWEST = "1.27", kubernetes_validate.latest_version()
# Custom resources, which the Kubernetes schemas do not cover.
CUSTOM_RESOURCES = {"Certificate", "PrometheusRule", "ServiceMonitor"}
ALL_FEATURES = [
    "--set=backup.schedule=0 3 * * *",
    "--set=networkPolicy.enabled=true",
    "--set=networkPolicy.clients[0].podSelector.matchLabels.app=shop",
    "--set=serviceMonitor.enabled=true",
    "--set=prometheusRule.enabled=true",
    "--set=tls.issuerRef.name=my-ca",
    "--set=auth.adminTokenSecret=admin,auth.rootPasswordSecret=root",
    "--set=etcd.enabled=true",
    "--set=continuousBackup.location=s3://acme/prod,continuousBackup.credentialsSecret=aws",
    "--set=continuousBackup.restoreIfEmpty=true,encryption.keySecret=my-key",
]
# Values files for the original ConureDB's charts, which must keep working.
PRODUCTION = """
voters:
  replicas: 5
  resources: {requests: {cpu: 500m, memory: 1Gi}, limits: {cpu: 1000m, memory: 2Gi}}
  pvc: {size: 100Gi, storageClassName: fast-ssd}
security: {runAsNonRoot: true, runAsUser: 1000, fsGroup: 1000}
pdb: {enabled: true}
nodeSelector: {node-type: database}
tolerations: [{key: database, operator: Equal, value: "true", effect: NoSchedule}]
bootstrap: {preventDeletion: true}
arbiter: {mode: never}
join: {seeds: [http://conure-bootstrap-0.conure-hs:8081]}
scaling: {autoRemoveNodes: true}
"""
SMALL = """
single: {replicas: 1, resources: {limits: {cpu: 500m}}, pvc: {storageClassName: "", size: 7Gi}}
pdb: {enabled: false}
"""

Manifest = dict[str, Any]


def helm(*words: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        ["helm", *words], input=stdin, capture_output=True, text=True, timeout=60, cwd=ROOT / "charts"
    )


def render(chart: str, *flags: str, values: str = "") -> list[Manifest]:
    done = helm("template", "mydb", chart, "--namespace=shop", "--values=-", *flags, stdin=values or "{}")
    assert done.returncode == 0, done.stderr
    return [manifest for manifest in yaml.safe_load_all(done.stdout) if manifest]


def one(manifests: list[Manifest], kind: str, name: str = "mydb-conuredb") -> Manifest:
    [found] = [each for each in manifests if each["kind"] == kind and each["metadata"]["name"] == name]
    return found


def pods(manifests: list[Manifest]) -> Iterator[Manifest]:
    """Yields the spec of every pod, including the pod templates of Jobs and CronJobs."""
    for manifest in manifests:
        match manifest:
            case {"kind": "Pod", "spec": spec}:
                yield spec
            case {"kind": "CronJob", "spec": {"jobTemplate": {"spec": {"template": {"spec": spec}}}}}:
                yield spec
            case {"spec": {"template": {"spec": spec}}} | {"template": {"spec": spec}}:
                yield spec


def environment(manifests: list[Manifest], name: str = "mydb-conuredb") -> dict[str, str]:
    [node] = one(manifests, "StatefulSet", name)["spec"]["template"]["spec"]["containers"]
    return {each["name"]: each.get("value", "") for each in node["env"]}


def script(spec: Manifest) -> str:
    [container] = spec["containers"]
    return str(container["args"][0])


@pytest.mark.parametrize("chart", [HA, SINGLE])
def test_helm_lint_passes(chart: str) -> None:
    done = helm("lint", "--strict", chart)
    assert done.returncode == 0, done.stdout


@pytest.mark.parametrize("version", [OLDEST, NEWEST])
@pytest.mark.parametrize(
    ("chart", "flags", "values"),
    [
        (HA, [], ""),
        (HA, ALL_FEATURES, ""),
        (HA, [], PRODUCTION),
        (HA, ["--set=voters.replicas=3", "--set=voters.pvc.size=20Gi"], ""),
        (SINGLE, [], ""),
        (SINGLE, ALL_FEATURES, ""),
        (SINGLE, [], SMALL),
        (SINGLE, ["--set=image.tag=v1.0.0", "--set=pvc.size=5Gi"], ""),
    ],
)
def test_manifests_match_the_kubernetes_schemas(version: str, chart: str, flags: list[str], values: str) -> None:
    manifests = render(chart, *flags, values=values)
    checked = [manifest for manifest in manifests if manifest["kind"] not in CUSTOM_RESOURCES]
    assert len(checked) >= 5
    for manifest in checked:
        kubernetes_validate.validate(manifest, version, strict=True)


@pytest.mark.parametrize(
    ("chart", "flag", "reason"),
    [
        (HA, "voters.replica=5", "replica"),
        (HA, "voters.replicas=2", "voters/replicas"),
        (HA, "voters.replicas=4", "voters/replicas"),
        (HA, "voters.pvc.size=ten", "voters/pvc/size"),
        (HA, "spread=often", "spread"),
        (HA, "config.node_id=mine", "config.node_id: the chart sets it"),
        (HA, "config.cluster=a:1", "config.cluster: the chart sets it"),
        (HA, "config.membership.rejoin=false", "config.membership.rejoin: the chart sets it"),
        (HA, "etcd.enabled=true,config.etcd_addr=none", "config.etcd_addr: etcd.enabled sets it"),
        (HA, "config.open=true", "use auth.open"),
        (HA, "auth.open=true,auth.adminTokenSecret=admin", "remove one of them"),
        (SINGLE, "single.replicas=2", "single/replicas"),
        (SINGLE, "voters.replicas=3", "voters"),
    ],
)
def test_invalid_value_is_rejected(chart: str, flag: str, reason: str) -> None:
    done = helm("template", "mydb", chart, f"--set={flag}")
    assert done.returncode != 0
    assert reason in done.stderr.replace(".", "/") or reason in done.stderr, done.stderr


def test_shared_values_and_schemas_are_equal_in_both_charts() -> None:
    own = {"voters", "joinExisting", "update", "spread", "bootstrap", "arbiter", "join", "scaling"}
    own |= {"single", "pvc", "resources", "pdb"}

    def shared(file: str, chart: str) -> Manifest:
        document = yaml.safe_load((ROOT / "charts" / chart / file).read_text())
        return {key: value for key, value in document.get("properties", document).items() if key not in own}

    for file in ["values.yaml", "values.schema.json"]:
        assert shared(file, HA) == shared(file, SINGLE), file


@pytest.mark.parametrize("chart", [HA, SINGLE])
def test_image_tag_is_the_crate_version(chart: str) -> None:
    version = re.search(r'^version = "(.+)"', (ROOT / "Cargo.toml").read_text(), re.MULTILINE)
    assert version
    [node] = one(render(chart), "StatefulSet")["spec"]["template"]["spec"]["containers"]
    assert node["image"] == f"conuredb/conuredb:{version[1]}"


@pytest.mark.parametrize("chart", [HA, SINGLE])
def test_nodes_get_only_documented_settings(chart: str) -> None:
    known = set(re.findall(r"`(CONURE_\w+)`", (ROOT / "docs/CONFIGURATION.md").read_text()))
    for flags in [[], ALL_FEATURES]:
        given = set(environment(render(chart, *flags)))
        assert "CONURE_NODE_ID" in given
        assert given <= known


@pytest.mark.parametrize("chart", [HA, SINGLE])
def test_admin_token_is_generated_unless_the_values_decide(chart: str) -> None:
    manifests, name = render(chart, "--set=serviceMonitor.enabled=true"), "mydb-conuredb-admin-token"
    assert len(one(manifests, "Secret", name)["data"]["token"]) == 64
    assert "CONURE_ADMIN_TOKEN_FILE" in environment(manifests)
    assert name in json.dumps(one(manifests, "ServiceMonitor"))
    for flag in ["open=true", "adminTokenSecret=admin", "rootPasswordSecret=root"]:
        manifests = render(chart, f"--set=auth.{flag}")
        assert name not in [manifest["metadata"]["name"] for manifest in manifests]
        assert ("CONURE_OPEN" in environment(manifests)) == (flag == "open=true")


def test_config_accepts_dotted_and_nested_keys() -> None:
    values = """
    config:
      log_format: json
      limits.max_value_bytes: 1048576
      eventual: true
      http_origins: ["https://a", "https://b"]
    """
    given = environment(render(HA, values=values))
    assert given["CONURE_LOG_FORMAT"] == "json"
    assert given["CONURE_LIMITS__MAX_VALUE_BYTES"] == "1048576"
    assert given["CONURE_EVENTUAL"] == "true"
    assert given["CONURE_HTTP_ORIGINS"] == "https://a,https://b"
    given = environment(render(HA, "--set=config.limits.max_value_bytes=1MiB"))
    assert given["CONURE_LIMITS__MAX_VALUE_BYTES"] == "1MiB"


@pytest.mark.parametrize(("chart", "key"), [(HA, "voters.resources"), (SINGLE, "resources")])
def test_memory_has_a_default_only_if_the_values_name_none(chart: str, key: str) -> None:
    def memory(*flags: str) -> list[str | None]:
        [node] = one(render(chart, *flags), "StatefulSet")["spec"]["template"]["spec"]["containers"]
        assert node["resources"]["requests"]["cpu"] == "100m"
        return [node["resources"].get(kind, {}).get("memory") for kind in ["requests", "limits"]]

    assert memory() == memory(f"--set={key}.limits.cpu=1") == ["512Mi", "512Mi"]
    assert memory(f"--set={key}.requests.memory=4Gi") == ["4Gi", None]
    assert memory(f"--set={key}.limits.memory=4Gi") == ["256Mi", "4Gi"]
    assert memory("--set=config.storage.cache_bytes=4GiB") == ["256Mi", None]


def test_node_without_a_limit_plans_for_its_request() -> None:
    def request(*flags: str) -> list[str]:
        [node] = one(render(SINGLE, *flags), "StatefulSet")["spec"]["template"]["spec"]["containers"]
        sources = [it["valueFrom"] for it in node["env"] if it["name"] == "CONURE_MEMORY_REQUEST_BYTES"]
        return [it["resourceFieldRef"]["resource"] for it in sources]

    assert request() == request("--set=resources.limits.memory=1Gi") == []
    assert request("--set=resources.requests.memory=1Gi") == ["requests.memory"]
    assert request("--set=config.limits.max_value_bytes=1MiB") == ["requests.memory"]


def test_scaling_up_restarts_no_pod() -> None:
    few, many = (one(render(HA, f"--set=voters.replicas={count}"), "StatefulSet") for count in [3, 7])
    assert (few["spec"]["replicas"], many["spec"]["replicas"]) == (3, 7)
    assert few["spec"]["template"] == many["spec"]["template"]


def test_initial_members_are_the_first_three_pods_or_the_single_node() -> None:
    names = [f"mydb-conuredb-{pod}.mydb-conuredb-peers.shop.svc:7001" for pod in range(3)]
    assert environment(render(HA))["CONURE_CLUSTER"].split(",") == names
    assert environment(render(SINGLE))["CONURE_CLUSTER"].split(",") == names[:1]


def test_join_existing_disables_bootstrap() -> None:
    given = environment(render(HA, "--set=joinExisting={http://old:8081,http://older:8081}"))
    assert given["CONURE_SEEDS"] == "http://old:8081,http://older:8081"
    assert "CONURE_CLUSTER" not in given


def test_update_hook_removes_members_and_checks_quorum_in_rollout_order() -> None:
    job = one(render(HA), "Job", "mydb-conuredb-update")
    assert job["metadata"]["annotations"]["helm.sh/hook"] == "pre-upgrade,pre-rollback"
    commands = script(job["spec"]["template"]["spec"])
    assert "--match 'mydb-conuredb-[0-9]*' --except mydb-conuredb-0,mydb-conuredb-1,mydb-conuredb-2\n" in commands
    assert "--timeout 45s spare --order mydb-conuredb-2,mydb-conuredb-1,mydb-conuredb-0\n" in commands
    assert not [each for each in render(HA, "--set=update.check=false") if each["kind"] == "Job"]


@pytest.mark.parametrize("chart", [HA, SINGLE])
def test_pods_meet_the_restricted_pod_security_standard(chart: str) -> None:
    specs = list(pods(render(chart, *ALL_FEATURES)))
    assert len(specs) == (7 if chart == HA else 6)
    for spec in specs:
        assert spec["automountServiceAccountToken"] is False
        assert spec["securityContext"]["runAsNonRoot"] is True
        assert spec["securityContext"]["seccompProfile"] == {"type": "RuntimeDefault"}
        for container in spec["containers"]:
            context = container["securityContext"]
            assert context["allowPrivilegeEscalation"] is False
            assert context["readOnlyRootFilesystem"] is True
            assert context["capabilities"] == {"drop": ["ALL"]}


def test_service_selects_only_nodes() -> None:
    manifests = render(HA, *ALL_FEATURES)
    selector = one(manifests, "Service")["spec"]["selector"].items()
    assert selector <= one(manifests, "StatefulSet")["spec"]["template"]["metadata"]["labels"].items()
    job, test = one(manifests, "Job", "mydb-conuredb-update"), one(manifests, "Pod", "mydb-conuredb-test")
    for tool in [job["spec"]["template"], test]:
        assert not selector <= tool["metadata"]["labels"].items()


def test_alerts_match_alerts_yml_and_select_only_this_release() -> None:
    rule = one(render(HA, *ALL_FEATURES), "PrometheusRule")
    original = (ROOT / "deploy/prometheus/alerts.yml").read_text()
    assert rule["spec"] == yaml.safe_load(original.replace('job="conuredb"', 'job="mydb-conuredb-peers"'))
    assert 'job="mydb-conuredb-peers"' in json.dumps(rule["spec"]).replace("\\", "")


def test_tls_restricts_the_plain_port_to_loopback() -> None:
    manifests = render(HA, "--set=tls.existingSecret=mine")
    given = environment(manifests)
    assert (given["CONURE_HTTPS_ADDR"], given["CONURE_HTTP_ADDR"]) == (":8443", "127.0.0.1:8081")
    assert [port["port"] for port in one(manifests, "Service")["spec"]["ports"]] == [8443]
    [node] = one(manifests, "StatefulSet")["spec"]["template"]["spec"]["containers"]
    probes = [node[probe] for probe in ["startupProbe", "livenessProbe", "readinessProbe"]]
    assert {probe["httpGet"]["scheme"] for probe in probes} == {"HTTPS"}
    assert {"name": "tls", "mountPath": given["CONURE_TLS_DIR"], "readOnly": True} in node["volumeMounts"]


def test_mixed_tls_keeps_plain_http_reachable() -> None:
    manifests = render(HA, "--set=tls.existingSecret=mine,tls.mixed=true")
    assert environment(manifests)["CONURE_HTTP_ADDR"] == ":8081"
    assert [port["port"] for port in one(manifests, "Service")["spec"]["ports"]] == [8081, 8443]
    [tool] = one(manifests, "Job", "mydb-conuredb-update")["spec"]["template"]["spec"]["containers"]
    assert tool["env"][0] == {"name": "CONURE_SERVER", "value": "http://mydb-conuredb.shop.svc:8081"}
    assert "CONURE_CA" not in json.dumps(tool["env"])


def test_name_and_port_can_match_the_original_conuredb() -> None:
    manifests = render(HA, "--set=fullnameOverride=conure", "--set=service.httpPort=9081")
    [port] = one(manifests, "Service", "conure")["spec"]["ports"]
    assert port["port"] == 9081
    assert environment(manifests, "conure")["CONURE_HTTP_ADDR"] == ":9081"


def test_network_policy_admits_clients_and_restricts_the_raft_port() -> None:
    raft, http = one(render(HA, *ALL_FEATURES), "NetworkPolicy")["spec"]["ingress"]
    assert raft["ports"] == [{"port": "raft"}]
    assert [list(each) for each in raft["from"]] == [["podSelector"]]
    assert {"podSelector": {"matchLabels": {"app": "shop"}}} in http["from"]
    _, open_to_all = one(render(HA, "--set=networkPolicy.enabled=true"), "NetworkPolicy")["spec"]["ingress"]
    assert "from" not in open_to_all


def etcd_ports(manifests: list[Manifest]) -> list[int]:
    """Returns the port named etcd of the container, the client Service and the headless Service."""
    [node] = one(manifests, "StatefulSet")["spec"]["template"]["spec"]["containers"]
    found = [port["containerPort"] for port in node["ports"] if port["name"] == "etcd"]
    for name in ["mydb-conuredb", "mydb-conuredb-peers"]:
        found += [port["port"] for port in one(manifests, "Service", name)["spec"]["ports"] if port["name"] == "etcd"]
    return found


@pytest.mark.parametrize("chart", [HA, SINGLE])
@pytest.mark.parametrize("flag", ["etcd.enabled=false", "config.etcd_addr=none", "config.etcd_addr=127.0.0.1:2379"])
def test_etcd_api_is_closed_unless_enabled(chart: str, flag: str) -> None:
    manifests = [each for each in render(chart, "--set=networkPolicy.enabled=true") if each["kind"] != "Secret"]
    assert "etcd" not in json.dumps(manifests).lower()
    manifests = render(chart, "--set=networkPolicy.enabled=true", f"--set={flag}")
    assert etcd_ports(manifests) == []
    assert "etcd" not in json.dumps(one(manifests, "NetworkPolicy"))


@pytest.mark.parametrize("chart", [HA, SINGLE])
@pytest.mark.parametrize(
    ("flag", "scheme", "port"),
    [
        ("etcd.enabled=true", "http", 2379),
        ("etcd.enabled=true,service.etcdPort=4001", "http", 4001),
        ("config.etcd_addr=:2479", "http", 2479),
        ("etcd.enabled=true,tls.existingSecret=mine", "https", 2379),
        ("etcd.enabled=true,tls.existingSecret=mine,tls.mixed=true", "https", 2379),
    ],
)
def test_etcd_api_is_exposed_and_advertised(chart: str, flag: str, scheme: str, port: int) -> None:
    manifests = render(chart, "--set=networkPolicy.enabled=true", f"--set={flag}")
    assert etcd_ports(manifests) == [port] * 3
    given = environment(manifests)
    assert given["CONURE_ETCD_ADDR"] == f":{port}"
    assert given["CONURE_ETCD_ADVERTISE_URL"] == f"{scheme}://$(CONURE_NODE_ID).mydb-conuredb-peers.shop.svc:{port}"
    _, clients = one(manifests, "NetworkPolicy")["spec"]["ingress"]
    assert {"port": "etcd"} in clients["ports"]


def test_etcd_api_may_advertise_another_url() -> None:
    given = environment(render(SINGLE, "--set=etcd.enabled=true,config.etcd_advertise_url=http://db.example:2379"))
    assert given["CONURE_ETCD_ADVERTISE_URL"] == "http://db.example:2379"


@pytest.mark.parametrize("chart", [HA, SINGLE])
def test_only_nodes_and_the_restore_get_the_encryption_key(chart: str) -> None:
    manifests = render(chart, *ALL_FEATURES)
    settings = environment(manifests)
    assert settings["CONURE_BACKUP_TO"] == "s3://acme/prod"
    assert settings["CONURE_BACKUP__RESTORE_IF_EMPTY"] == "true"
    node, restore = [spec for spec in pods(manifests) if "my-key" in json.dumps(spec.get("volumes"))]
    for [container] in [node["containers"], restore["containers"]]:
        assert container["envFrom"] == [{"secretRef": {"name": "aws"}}]
        assert {"name": "CONURE_ENCRYPTION_KEY_FILE", "value": "/etc/conuredb/encryption/key"} in container["env"]


def test_certificate_has_the_short_and_the_full_names() -> None:
    names = one(render(HA, *ALL_FEATURES, "--set=clusterDomain=k8s.example"), "Certificate")["spec"]["dnsNames"]
    for name in ["mydb-conuredb.shop.svc", "*.mydb-conuredb-peers.shop.svc"]:
        assert {name, f"{name}.k8s.example"} <= set(names)


@pytest.mark.parametrize("chart", [HA, SINGLE])
def test_parent_chart_enables_it_and_supplies_the_root_password(chart: str, tmp_path: Path) -> None:
    dependency = {"name": chart, "version": ">=0.0.0", "alias": "store", "condition": "store.enabled"}
    parent = {"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": [dependency]}
    (tmp_path / "Chart.yaml").write_text(json.dumps(parent))
    assert helm("package", chart, f"--destination={tmp_path}/charts").returncode == 0
    assert render(str(tmp_path), "--set=store.enabled=false") == []
    values = "store: {enabled: true, auth: {rootPasswordSecret: shop, rootPasswordKey: etcd-root-password}}"
    [pod] = pods([one(render(str(tmp_path), values=values), "StatefulSet")])
    [secret] = [volume["secret"] for volume in pod["volumes"] if volume["name"] == "root"]
    assert (secret["secretName"], secret["items"]) == ("shop", [{"key": "etcd-root-password", "path": "password"}])
