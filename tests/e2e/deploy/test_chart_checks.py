"""The chart's checks of the live namespace, against a mock API server."""

import json
import shutil
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from tests.e2e.deploy import chart, files

pytestmark = [pytest.mark.e2e, chart.needs_helm]
KINDS = {"api/v1": ["ConfigMap", "Pod", "PersistentVolumeClaim"], "apis/apps/v1": ["StatefulSet"]}
MARKER = {"configmaps/folkmoot": {"data": {"begun": "true"}}}


@pytest.fixture(autouse=True)
def private_cache(tmp_path, monkeypatch):
    monkeypatch.setenv("KUBECACHEDIR", str(tmp_path / "cache"))


def claim(name):
    return {"persistentvolumeclaims": {"items": [{"metadata": {"name": name}}]}}


def running(*ready):
    return {"statefulsets/folkmoot": {"spec": {"replicas": len(ready)}}} | {
        f"pods/folkmoot-{n}": {"status": {"conditions": [{"type": "Ready", "status": str(one)}]}}
        for n, one in enumerate(ready)
    }


def render(tmp_path, existing, *options):
    """Render only the templates that use `lookup`. Helm would ask the server about the others."""
    copy = shutil.copytree(chart.CHART, tmp_path / "chart")
    for path in copy.glob("templates/*.yaml"):
        if "lookup" not in path.read_text():
            path.unlink()
    responses = {path: {"kind": "Any", "apiVersion": "v1", **one} for path, one in existing.items()}
    responses["/version"] = {"major": "1", "minor": "34", "gitVersion": "v1.34.0"}
    responses["/api"] = {"versions": ["v1"]}
    responses["/apis"] = {"groups": []}
    for path, kinds in KINDS.items():
        resources = [{"name": f"{one.lower()}s", "kind": one, "namespaced": True} for one in kinds]
        responses[f"/{path}"] = {"groupVersion": path.partition("/")[2], "resources": resources}

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            body = responses.get(self.path.split("?")[0].split(f"/{files.NAMESPACE}/")[-1])
            self.send_response(200 if body else 404)
            self.send_header("Content-Type", "application/json")
            self.end_headers()
            self.wfile.write(json.dumps(body or {}).encode())

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        url = f"http://127.0.0.1:{server.server_port}"
        config = {
            "clusters": [{"name": "mock", "cluster": {"server": url}}],
            "contexts": [{"name": "mock", "context": {"cluster": "mock"}}],
            "current-context": "mock",
        }
        (tmp_path / "config").write_text(json.dumps(config))
        try:
            return chart.render(
                "--dry-run=server", *options, path=copy, kubeconfig=tmp_path / "config"
            )
        finally:
            server.shutdown()


@pytest.mark.parametrize(
    ("existing", "options", "message"),
    [
        (MARKER | running(True, True, True, True, False), "--is-upgrade", "stop folkmoot-3"),
        (running(True), "--is-upgrade", "initial members cannot change"),
        (MARKER | claim("data-folkmoot-other-0"), "", "volumes are gone"),
        ({"configmaps/folkmoot": {}}, "", "without begun=true"),
        (claim("data-folkmoot-2"), "--set=restore.file=a", "needs new volumes"),
        ({}, "--is-upgrade --set=restore.file=a", "To finish a restore"),
    ],
)
def test_unsafe_operations_are_rejected(tmp_path, existing, options, message):
    with pytest.raises(chart.Rejected, match=message):
        render(tmp_path, existing, *options.split())


@pytest.mark.parametrize(
    ("existing", "options", "has_hooks"),
    [
        (claim("folkmoot-backup"), "--set=restore.file=a", True),
        (running(False, False, False), "--is-upgrade", True),
        (MARKER | claim("data-folkmoot-0"), "", False),
        (MARKER | running(True), "--is-upgrade", False),
        (MARKER | running(True, True, True, False), "--is-upgrade", False),
    ],
)
def test_hooks_run_until_the_cluster_has_formed(tmp_path, existing, options, has_hooks):
    manifests = render(tmp_path, existing, *options.split())
    hooks = sorted(
        (int(annotations["helm.sh/hook-weight"]), kind)
        for (kind, _), one in manifests.items()
        if "helm.sh/hook" in (annotations := one["metadata"].get("annotations", {}))
    )
    assert [kind for _, kind in hooks] == (["Job", "ConfigMap"] if has_hooks else [])
