"""What the Helm chart renders, and which values it rejects."""

import json
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from folkmoot.settings.config_sources import from_assignments
from tests.e2e.chart.rendering import PRODUCTION, WORKLOADS, render
from tests.support.alerts import RULES, STORIES, needs_prometheus, promtool
from tools import chart
from tools import deploy_files as files

pytestmark = chart.needs_helm
PROFILES = {
    "production": [PRODUCTION],
    "minimal": [
        "--set=replicas=1,spread.nodes=preferred,tls.enabled=false,admin.enabled=false",
        "--set=networkPolicy.enabled=false,podDisruptionBudget.enabled=false",
        "--set=backup.enabled=true,backup.existingClaim=nfs,serviceMonitor.enabled=true",
        "--set=gateway.enabled=true",
    ],
    "custom": [
        PRODUCTION,
        "--set=restore.file=a.fm,restore.after=1,restore.keyringSecret=vault,keyringSecret=disk,machines={a:B}",
        f"--set=image.digest=sha256:{'0' * 64},image.pullPolicy=Always,imagePullSecrets[0].name=a",
        "--set=tls.certManager.issuerRef.name=corp,tls.certManager.issuerRef.kind=ClusterIssuer",
        "--set=persistence.storageClass=ssd,backup.storageClass=hdd,priorityClassName=high",
        "--set=podLabels.a=b,podAnnotations.a=b,nodeSelector.a=b,tolerations[0].operator=Exists",
        "--set=extraEnv[0].name=A,extraEnv[0].value=b,podSecurityContext.runAsUser=null",
        "--set=extraVolumes[0].name=a,extraVolumes[0].configMap.name=a",
        "--set=extraVolumeMounts[0].name=a,extraVolumeMounts[0].mountPath=/a",
        "--set=commonLabels.a=c,serviceAccount.name=a,service.annotations.a=b",
        "--set=affinity.podAffinity.requiredDuringSchedulingIgnoredDuringExecution[0].topologyKey=a",
        "--set=networkPolicy.clients[0].podSelector.matchLabels.a=b",
        "--set=gateway.enabled=true,gateway.allowedHosts={a.test},gateway.service.annotations.a=b",
    ],
}
CUSTOM_KINDS = {"Certificate", "Issuer", "ServiceMonitor", "PrometheusRule"}


def all_objects():
    yield from files.objects(chart.SIDECAR.read_text(), chart.RESCUE.read_text()).values()
    for options in PROFILES.values():
        yield from render(*options).values()


def servers(*options):
    return render(*options)["StatefulSet", "folkmoot"]["spec"]


@pytest.mark.parametrize("profile", PROFILES)
def test_lint(profile):
    options = "--strict", "--set=image.repository=folkmoot", *PROFILES[profile]
    assert "0 chart(s) failed" in chart.helm("lint", chart.CHART, *options)


def test_generated_files_are_current():
    for path, text in chart.generated():
        assert path.read_text() == text, f"{path}: run `python -m tools.chart`"


def test_objects_match_the_kubernetes_schema(tmp_path):
    built_in = {json.dumps(one) for one in all_objects() if one["kind"] not in CUSTOM_KINDS}
    (tmp_path / "all.yaml").write_text("\n---\n".join(built_in))
    tool = Path(sys.executable).with_name("kubernetes-validate")
    done = subprocess.run([tool, "--strict", tmp_path / "all.yaml"], capture_output=True, text=True)
    assert (done.returncode, done.stdout.count(" passed ")) == (0, len(built_in)), done


def test_pods_are_restricted_and_mount_exactly_their_volumes():
    for workload in (one for one in all_objects() if one["kind"] in WORKLOADS):
        pod = files.pod_template(workload)["spec"]
        assert pod["securityContext"]["runAsNonRoot"]
        assert pod["securityContext"]["seccompProfile"] == {"type": "RuntimeDefault"}
        assert pod["automountServiceAccountToken"] is False
        mounted = set()
        for container in pod["containers"] + pod.get("initContainers", []):
            assert container["securityContext"]["allowPrivilegeEscalation"] is False
            assert container["securityContext"]["capabilities"] == {"drop": ["ALL"]}
            mounted |= {one["name"] for one in container.get("volumeMounts", [])}
        claims = [one["metadata"] for one in workload["spec"].get("volumeClaimTemplates", [])]
        assert mounted == {one["name"] for one in pod.get("volumes", []) + claims}


def test_immutable_fields_and_secret_names_are_as_released():
    mutable = {"replicas", "template"}
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "10Gi"}}}
    released = {
        "folkmoot": {
            "serviceName": "folkmoot-members",
            "podManagementPolicy": "Parallel",
            "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}],
        },
        "folkmoot-admin": {"serviceName": "folkmoot-admin"},
    }
    for manifests in files.MANIFESTS, render(PRODUCTION):
        for name, fields in released.items():
            spec = manifests["StatefulSet", name]["spec"]
            selector = {"selector": {"matchLabels": {"app.kubernetes.io/name": name}}}
            assert {key: spec[key] for key in spec.keys() - mutable} == fields | selector
            volumes = {one["name"]: one for one in spec["template"]["spec"]["volumes"]}
            assert volumes["tls"]["secret"]["secretName"] == f"{name}-tls"


def test_scaling_and_enabling_backups_restart_no_server():
    assert servers("--set=replicas=5,backup.enabled=true") == servers() | {"replicas": 5}


def test_readiness_waits_for_dns_caches_unless_the_server_is_alone():
    for values, delay in ("replicas=3", 30), ("dnsCacheSeconds=90", 90), ("replicas=1", None):
        (container,) = servers(f"--set={values}")["template"]["spec"]["containers"]
        assert container["readinessProbe"].get("initialDelaySeconds") == delay


def test_settings_keep_their_values(tmp_path):
    (tmp_path / "values.yaml").write_text(
        """config:
          cluster: "it's a: b"
          raft: {heartbeat_s: 0.05, election_timeout_s: 2s}
          storage: {fsync: false, reserve_bytes: 0, log_keep_bytes_max: 12345678901}
          zone: null
        """
    )
    (container,) = servers(f"--values={tmp_path}/values.yaml")["template"]["spec"]["containers"]
    given = from_assignments([one.removeprefix("--set=") for one in container["command"][4:]], "")
    assert {name: one.value for name, one in given.items()} == {
        "cluster": "it's a: b",
        "raft.heartbeat_s": 0.05,
        "raft.election_timeout_s": 2,
        "storage.fsync": False,
        "storage.reserve_bytes": 0,
        "storage.log_keep_bytes_max": 12345678901,
    }


def test_unusual_release_names_give_valid_and_distinct_object_names():
    seen = set()
    for release in "a" * 53, "a" * 52 + "b", "1.2", "1-2":
        manifests = render(PRODUCTION, release=release)
        assert seen.isdisjoint(manifests)
        seen.update(manifests)
    for kind, name in seen:
        assert re.fullmatch("[a-z][-a-z0-9]*[a-z0-9]", name)
        assert len(name) <= (52 if kind in WORKLOADS else 63)


def test_backups_survive_uninstalling_and_deleting_the_data_claims_by_label():
    claim = render(PRODUCTION)["PersistentVolumeClaim", "folkmoot-backup"]["metadata"]
    assert claim["annotations"] == {"helm.sh/resource-policy": "keep"}
    assert not servers()["selector"]["matchLabels"].items() <= claim["labels"].items()


def test_selectors_match_the_intended_objects():
    manifests = render(*PROFILES["custom"])
    pods = [files.pod_template(one) for (kind, _), one in manifests.items() if kind in WORKLOADS]
    names = [one["metadata"]["labels"]["app.kubernetes.io/name"] for one in pods]
    own = manifests["NetworkPolicy", "folkmoot"]["spec"]["ingress"][0]["from"][0]
    assert sorted(names) == own["podSelector"]["matchExpressions"][0]["values"]
    labels = manifests["ServiceMonitor", "folkmoot"]["spec"]["selector"]["matchLabels"].items()
    scraped = [key for key, one in manifests.items() if labels <= one["metadata"]["labels"].items()]
    assert scraped == [("Service", "folkmoot-members")]


def test_the_gateway_admits_only_the_clients_of_the_servers():
    (rule,) = render(*PROFILES["custom"])["NetworkPolicy", "folkmoot-gateway"]["spec"]["ingress"]
    assert rule["from"] == [{"podSelector": {"matchLabels": {"a": "b"}}}]


def test_the_gateway_has_defaults_with_the_reused_values_of_an_earlier_chart(tmp_path):
    copy = shutil.copytree(chart.CHART, tmp_path / "chart")
    values = copy / "values.yaml"
    values.write_text(re.sub(r"(?m)^gateway:\n(  .*\n)+", "", values.read_text()))
    assert chart.render(path=copy) == render()
    spec = chart.render("--set=gateway.enabled=true", path=copy)["Deployment", "folkmoot-gateway"]
    assert spec["spec"]["replicas"] == 2
    assert "--insecure" not in files.pod_template(spec)["spec"]["containers"][0]["command"]


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ("image.repository=", "No image is published"),
        ("image.repository=example:5000/folkmoot:1", "repository"),
        ("replicaCount=5", "replicaCount"),
        ("replicas=0", "replicas"),
        ("replicas=null", "replicas"),
        ("tls.enabled=null", "enabled"),
        ("config.raft.heartbeet_s=1", "heartbeet_s"),
        ("config.data_dir=/data", "data_dir"),
        ("persistence.size=10GB", "size"),
        ("backup.keep=0", "keep"),
        ("restore.file=a b", "file"),
        ("restore.file=a", "needs either restore.after"),
        ("restore.file=a,restore.after=1,restore.noSuccessor=true", "needs either restore.after"),
        ("alerts.disabled={NoLeader}", "FolkmootNoLeader"),
        ("alerts.enabled=true", "needs serviceMonitor"),
        ("tls.enabled=false,tls.certManager.enabled=true", "needs tls.enabled"),
        ("tls.certManager.clients={app}", "need tls.certManager.enabled"),
        ("tls.certManager.enabled=true,tls.certManager.clients={admin}", "choose another"),
        ("tls.certManager.enabled=true,admin.secretName=folkmoot-tls", "separate secretName"),
        (r"podLabels.app\.kubernetes\.io/name=a", "selects the pods"),
    ],
)
def test_invalid_values_are_rejected(values, message):
    with pytest.raises(chart.Rejected, match=message):
        render(f"--set={values}")


def test_an_alert_can_be_disabled():
    manifests = render(PRODUCTION, f"--set=alerts.disabled={{{RULES[0]['alert']}}}")
    (group,) = manifests["PrometheusRule", "folkmoot"]["spec"]["groups"]
    assert [one["alert"] for one in group["rules"]] == [one["alert"] for one in RULES[1:]]


@needs_prometheus
@pytest.mark.rotating
def test_each_alert_fires_only_for_its_own_release(tmp_path):
    manifests = render(PRODUCTION)
    (endpoint,) = manifests["ServiceMonitor", "folkmoot"]["spec"]["endpoints"]
    own = endpoint["relabelings"][0]["replacement"]

    def series(metric, job, values):
        name, _, labels = (metric if metric == "up" else f"folkmoot_{metric}").partition("{")
        return {"series": f'{name}{{job="{job}",{labels or "}"}', "values": f"{values}x60"}

    tests = []
    for name, story in STORIES.items():
        firing = f'count(ALERTS{{alertname="Folkmoot{name}",alertstate="firing"}}) or vector(0)'
        for count in 0, 1:
            inputs = [series(metric, own, one[count]) for metric, one in story.items()]
            inputs += [series(metric, "folkmoot/other", one[1]) for metric, one in story.items()]
            query = {"expr": firing, "eval_time": "1h", "exp_samples": [{"value": count}]}
            tests.append({"interval": "1m", "input_series": inputs, "promql_expr_test": [query]})
    (tmp_path / "rules.yml").write_text(json.dumps(manifests["PrometheusRule", "folkmoot"]["spec"]))
    (tmp_path / "tests.yml").write_text(json.dumps({"rule_files": ["rules.yml"], "tests": tests}))
    promtool("test", "rules", tmp_path / "tests.yml")
