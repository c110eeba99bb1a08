"""`python -m tools.dist [3.X ...]`: install the wheel, the sdist and a git URL, and use each.

Each is installed into an empty environment of each Python, and run outside the source tree. The
Pythons are the given versions or those of the classifiers, as `python3.X` on PATH, and those that
the variable PYTHONS names. The git URL installs the last commit, without uncommitted changes.
It needs a package index, for the dependencies. What was built stays in dist/.

`python -m tools.dist --quick` runs only the README's example from a wheel, on this Python and on
conda-forge's, which are built for an older C library. Those are skipped without micromamba.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from folkmoot.cli.local.processes import free_ports
from folkmoot.core.version import __version__
from tools.pythons import installed, supported

ROOT = Path(__file__).parents[1]
DIST = ROOT / "dist"
ENVIRONMENT = {
    name: value
    for name, value in os.environ.items()
    if not name.startswith(("PYTHON", "FOLKMOOT_", "PYTEST_"))
}
"""Nothing may lead to the source tree, or to somebody's cluster."""
CONDA_VERSIONS = "3.12", "3.14"
DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))
DURABLE = """
import folkmoot.sync
with folkmoot.sync.open("./data") as cluster:
    print(cluster.counter("starts").add())
"""
PLUGIN = """
import pytest
@pytest.mark.anyio
async def test_it(folkmoot_cluster):
    assert await folkmoot_cluster.counter("c").add() == 1
"""


class Failed(Exception):
    """A step did not do what a user expects."""


def run(*command: str | Path, cwd: Path) -> str:
    done = subprocess.run(
        command, cwd=cwd, env=ENVIRONMENT, capture_output=True, text=True, timeout=600
    )
    if done.returncode:
        raise Failed(f"{' '.join(map(str, command))}\n{done.stdout}{done.stderr}")
    return done.stdout.strip()


def expect(found: object, wanted: object) -> None:
    if found != wanted:
        raise Failed(f"{found!r}, not {wanted!r}")


def request(method: str, url: str) -> Any:
    with DIRECT.open(urllib.request.Request(url, method=method), timeout=30) as response:
        return json.loads(response.read() or "null")


def wait_ready(process: subprocess.Popen[bytes], url: str) -> None:
    deadline = time.monotonic() + 60
    while process.poll() is None and time.monotonic() < deadline:
        try:
            DIRECT.open(url, timeout=30).close()
            return
        except urllib.error.URLError:
            time.sleep(0.1)
    raise Failed(f"{url} did not become ready")


def run_readme(python: Path, place: Path) -> None:
    """Run the README's first example in two processes at once, with a shorter pause."""
    text = (ROOT / "README.md").read_text(encoding="utf-8")
    program = re.findall(r"```python\n(.*?)```", text, re.S)[0].replace("sleep(5)", "sleep(0.5)")
    with ThreadPoolExecutor() as pool:
        runs = [pool.submit(run, python, "-W", "error", "-c", program, cwd=place) for _ in "12"]
    printed = [f"waiting for the lock\nrun {number} has the lock" for number in "12"]
    expect(sorted(one.result() for one in runs), printed)


class Installation:
    """An empty environment in `place`, and the steps that a user takes in it."""

    def __init__(self, python: str, package: str, place: Path) -> None:
        self._base, self._package, self._place = python, package, place
        self._python, self._program = place / "env/bin/python", place / "env/bin/folkmoot"
        self._installer = place / "installer/bin/python"

    def _run(self, *command: str | Path) -> str:
        return run(*command, cwd=self._place)

    def _pip(self, wanted: str | Path) -> None:
        self._run(self._installer, "-m", "pip", "--python", self._python, "install", wanted)

    def install(self) -> None:
        """The pip is the one that comes with this Python: an older one may not run on it."""
        self._run(self._base, "-m", "venv", "installer")
        self._run(self._base, "-m", "venv", "--without-pip", "env")
        self._pip(f"folkmoot @ {self._package}")

    def files(self) -> None:
        """All of the package is there, also what is no Python: page.html, py.typed."""
        [installed] = self._place.glob("env/lib/*/site-packages/folkmoot")
        wanted = run("git", "ls-files", cwd=ROOT / "folkmoot").splitlines()
        expect([name for name in wanted if not (installed / name).is_file()], [])

    def readme(self) -> None:
        run_readme(self._python, self._place)

    def durable(self) -> None:
        expect([self._run(self._python, "-W", "error", "-c", DURABLE) for _ in "12"], ["1", "2"])

    def server(self) -> None:
        expect(self._run(self._program, "--version").split()[1], __version__)
        peer, client, admin = (f"127.0.0.1:{port}" for port in free_ports(3))
        command = [str(self._program), "server", "--data-dir=node", "--log-level=error"]
        command += ["--node-id=1", f"--member=1={peer},{client}", f"--set=admin.listen={admin}"]
        self._run(*command, "--create")
        with subprocess.Popen(command, cwd=self._place, env=ENVIRONMENT) as server:
            try:
                where = f"--url=folkmoot://{client}", "--timeout=60"
                self._run(self._program, "set", "flags", "beta", "on", *where)
                expect(self._run(self._program, "get", "flags", "beta", *where), "on")
                with DIRECT.open(f"http://{admin}/", timeout=30) as page:
                    expect(page.headers.get_content_type(), "text/html")
            finally:
                server.terminate()
        expect(server.returncode, 0)

    def gateway(self) -> None:
        """Use the lock and the counter of the README's example over HTTP."""
        self._pip(f"folkmoot[gateway] @ {self._package}")
        address, where = f"127.0.0.1:{free_ports(1)[0]}", "--url=shared://./data"
        command = [str(self._program), "gateway", where, f"--listen={address}"]
        api = f"http://{address}/v1"
        with subprocess.Popen(
            command, cwd=self._place, env=ENVIRONMENT, stdout=subprocess.DEVNULL
        ) as gateway:
            try:
                wait_ready(gateway, f"http://{address}/readyz")
                grant = request("POST", f"{api}/locks/nightly/acquire?wait=60&ttl=10")
                request("POST", f"{api}/counters/runs/add?fence={grant['fence']}")
                request("DELETE", f"{api}/grants/{grant['id']}")
                expect(self._run(self._program, "counter", "runs", where), "3")
                expect("paths" in request("GET", f"http://{address}/openapi.json"), True)
            finally:
                gateway.terminate()
        expect(gateway.returncode, 0)

    def plugin(self) -> None:
        """Last, so that the other steps have nothing but the declared dependencies."""
        self._pip("pytest")
        (self._place / "test_it.py").write_text(PLUGIN)
        self._run(self._python, "-m", "pytest", "-k", "not trio")


STEPS: dict[str, Callable[[Installation], None]] = {
    "installs": Installation.install,
    "all files": Installation.files,
    "README's example": Installation.readme,
    "durable node, twice": Installation.durable,
    "server, command line, page": Installation.server,
    "gateway": Installation.gateway,
    "pytest plugin": Installation.plugin,
}


def build() -> dict[str, str]:
    """Return the URLs to install. The wheel is built from the sdist, to expose missing files."""
    shutil.rmtree(DIST, ignore_errors=True)
    with tempfile.TemporaryDirectory() as tools:
        run(sys.executable, "-m", "venv", "--without-pip", tools, cwd=ROOT)
        python = f"{tools}/bin/python"
        run(sys.executable, "-m", "pip", "--python", python, "install", "build", "pip", cwd=ROOT)
        run(python, "-m", "build", "--outdir", DIST, ROOT, cwd=Path(tools))
    [wheel], [sdist] = DIST.glob("*.whl"), DIST.glob("*.tar.gz")
    repository = ROOT.as_uri().replace("file://", "file://localhost", 1)  # pip 23 requires a host
    git = f"git+{repository}@{run('git', 'rev-parse', 'HEAD', cwd=ROOT)}"
    return {"wheel": wheel.as_uri(), "sdist": sdist.as_uri(), "git URL": git}


def check(python: str, package: str) -> list[str]:
    """Return what each step has come to."""
    results = []
    with tempfile.TemporaryDirectory() as place:
        installation = Installation(python, package, Path(place))
        for name, step in STEPS.items():
            try:
                step(installation)
            except (Failed, OSError, subprocess.TimeoutExpired) as error:
                print(f"{python}, {package}, {name}: {error}", file=sys.stderr)
                results.append("FAILED")
                break
            results.append("ok")
    return results + [""] * (len(STEPS) - len(results))


def quick() -> int:
    """Run the README's example from a wheel, on this Python and on conda-forge's."""
    pip = sys.executable, "-m", "pip"
    with tempfile.TemporaryDirectory() as temporary:
        top = Path(temporary)
        run(*pip, "wheel", "--no-deps", ROOT, cwd=top)
        [wheel] = top.glob("*.whl")
        for version in "", *CONDA_VERSIONS:
            name = f"conda-forge's Python {version}" if version else "the system's Python"
            (place := top / f"python{version}").mkdir()
            prefix, python = place / "env", place / "env/bin/python"
            if not version:
                run(sys.executable, "-m", "venv", "--without-pip", prefix, cwd=place)
                run(*pip, "--python", python, "install", "--no-compile", wheel, cwd=place)
            elif shutil.which("micromamba"):
                create = "micromamba", "create", "--yes", "--override-channels", "-c", "conda-forge"
                run(*create, "--prefix", prefix, f"python={version}", "pip", cwd=place)
                run(python, "-m", "pip", "install", "--no-compile", wheel, cwd=place)
            else:
                print(f"{name}: SKIPPED, because micromamba is not installed")
                continue
            run_readme(python, place)
            print(f"{name}: the README's example runs in two processes", flush=True)
    return 0


def main() -> int:
    if sys.argv[1:] == ["--quick"]:
        return quick()
    versions = sys.argv[1:] or supported()
    found, packages = installed(versions), build()
    print(f"| Python | package | {' | '.join(STEPS)} |\n{'|---' * (len(STEPS) + 2)}|")
    has_failed = False
    for version, python in sorted(found.items()):
        for kind, package in packages.items():
            results = check(python, package)
            has_failed |= "FAILED" in results
            print(f"| {version} | {kind} | {' | '.join(results)} |", flush=True)
    for version in versions:
        if not any(one.startswith(f"{version}.") for one in found):
            print(f"| {version} | NOT FOUND: name it in PYTHONS {'| ' * len(STEPS)}|")
            has_failed = True
    return has_failed


if __name__ == "__main__":
    sys.exit(main())
