"""Chart values that depend on each other or on the server, and values added to many objects."""

import json
import re

import pytest

from folkmoot.core.errors import ConfigError
from folkmoot.settings.config_sources import SETTINGS, TABLES, from_text
from tests.e2e.chart.rendering import PRODUCTION, WORKLOADS, render
from tools import chart
from tools import deploy_files as files

pytestmark = chart.needs_helm
AUDIT = "config.audit.directory=/var/log/audit"
MOUNT = "extraVolumes[0].name=a,extraVolumeMounts[0].name=a,extraVolumeMounts[0].mountPath=/var/log"
REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"


def pods(manifests):
    return {
        key[1]: files.pod_template(one) for key, one in manifests.items() if key[0] in WORKLOADS
    }


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ("tls.certManager.duration=720h", r"renewBefore \(720h\) must be shorter"),
        ("tls.certManager.duration=59m,tls.certManager.renewBefore=5m", "at least 1h"),
        ("tls.certManager.renewBefore=299s", "at least 5m"),
        ("resources.requests.memory=4Gi", r" resources.requests.memory \(4Gi\) exceeds"),
        ("admin.resources.requests.memory=1.1G", "admin.resources.limits.memory"),
        ("backup.resources.requests.memory=2e9", "backup.resources.limits.memory"),
        ("resources.limits.cpu=0.4", r"cpu \(500m\) exceeds"),
        ("resources.limits.memory=4GB", "not a Kubernetes quantity"),
        (AUDIT, "not on a writable volume"),
        ("config.audit.directory=/var/lib/folkmoot/../folkmoot-audit", "not on a writable volume"),
        (f"{AUDIT},{MOUNT},extraVolumeMounts[0].readOnly=true", "not on a writable volume"),
        (f"{AUDIT},{MOUNT},extraVolumes[0].configMap.name=a", "not on a writable volume"),
        ("config.raft.election_timeout_s=banana", "election_timeout_s"),
        (r"commonLabels.app\.kubernetes\.io/name=a", "commonLabels cannot set"),
    ],
)
def test_values_that_would_fail_on_a_cluster_are_rejected(values, message):
    with pytest.raises(chart.Rejected, match=message):
        chart.template(PRODUCTION, f"--set={values}")


@pytest.mark.parametrize(
    "values",
    [
        "tls.certManager.duration=720h,tls.certManager.renewBefore=719h59m",
        "resources.requests.memory=1024Mi,resources.requests.cpu=700m,resources.limits.cpu=0.7",
        "resources.requests.memory=4Gi,resources.limits=null,admin.resources=null",
        f"{AUDIT},{MOUNT}/",
        f"{AUDIT},securityContext.readOnlyRootFilesystem=false",
        "config.priority=$(PRIORITY),config.audit.directory=$(AUDIT)",
        "commonLabels=null,podLabels=null,affinity=null,service=null,serviceAccount=null",
    ],
)
def test_consistent_values_are_accepted(values):
    assert "kind: StatefulSet" in chart.template(PRODUCTION, f"--set={values}")


@pytest.mark.parametrize(
    "value",
    [
        0,
        1,
        -1,
        0.5,
        1e9,
        True,
        "",
        "banana",
        " Off ",
        "+1_000",
        "5e-1",
        "1 Min 3s",
        "1M",
        "1.5 GiB",
    ],
)
def test_the_schema_agrees_with_the_server(value):
    paths = {path for path in SETTINGS if not chart.RESERVED.fullmatch(path)} - {"audit.directory"}
    invalid = set()
    for path in paths:
        try:
            text = value if isinstance(value, str) else json.dumps(value).removesuffix(".0")
            from_text(SETTINGS[path], text, "")
        except ConfigError as error:
            # A schema can check the range only of a number.
            if not (isinstance(value, str) and "must be between" in str(error)):
                invalid.add(path)
    with pytest.raises(chart.Rejected) as rejected:
        chart.template(*(f"--set-json=config.{path}={json.dumps(value)}" for path in paths))
    named = set(re.findall(r"'\.config\.([\w.]+)'", str(rejected.value).replace("/", ".")))
    assert named - TABLES == invalid


@pytest.mark.parametrize(("replicas", "evictions"), [(1, 1), (2, 0), (3, 1)])
def test_a_drain_cannot_evict_one_of_two_servers(replicas, evictions):
    budget = render(f"--set=replicas={replicas}")["PodDisruptionBudget", "folkmoot"]
    assert budget["spec"]["maxUnavailable"] == evictions


def test_affinity_adds_to_the_rules_of_the_chart():
    term = {"topologyKey": "rack", "labelSelector": {"matchLabels": {"app": "db"}}}
    pool = {"matchExpressions": [{"key": "pool", "operator": "Exists"}]}
    nodes = {"nodeAffinity": {REQUIRED: {"nodeSelectorTerms": [pool]}}}
    affinity = nodes | {"podAffinity": {REQUIRED: [term]}, "podAntiAffinity": {REQUIRED: [term]}}
    options = PRODUCTION, "--set=restore.file=a,restore.after=1"
    after = pods(render(*options, f"--set-json=affinity={json.dumps(affinity)}"))
    for name, pod in pods(render(*options)).items():
        own = pod["spec"].get("affinity", {})
        if name == "folkmoot":
            own = {kind: {REQUIRED: [*rules[REQUIRED], term]} for kind, rules in own.items()}
        assert after[name]["spec"]["affinity"] == own | nodes


def test_service_account_and_service_annotations():
    values = "serviceAccount.name=own,service.annotations.a=b,membersService.annotations.c=d"
    manifests = render(PRODUCTION, f"--set={values}")
    assert {pod["spec"]["serviceAccountName"] for pod in pods(manifests).values()} == {"own"}
    assert manifests["Service", "folkmoot"]["metadata"]["annotations"] == {"a": "b"}
    assert manifests["Service", "folkmoot-members"]["metadata"]["annotations"] == {"c": "d"}


def test_common_labels_change_only_the_labels_of_objects_and_pods():
    manifests = chart.render(PRODUCTION, "--set-string=commonLabels.team=1,podLabels.team=2")
    for one in manifests.values():
        assert one["metadata"]["labels"].pop("team") == "1"
    for name, pod in pods(manifests).items():
        assert pod["metadata"]["labels"].pop("team") == ("2" if name == "folkmoot" else "1")
    assert manifests == render(PRODUCTION)
