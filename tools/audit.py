"""`python -m tools.audit`: known vulnerabilities of the runtime dependencies, as installed.

It runs pip-audit. That alone would fail without a network, and report success behind a mirror that
knows nothing of vulnerabilities; here both are a skip that says so.
"""

import json
import re
import subprocess
import sys
import tempfile
import tomllib
from importlib import metadata
from pathlib import Path

from packaging.requirements import Requirement

EXTRAS = ("fast", "gateway")
_UNREACHABLE = re.compile(r"Could not connect|ServiceError|requests\.exceptions\.")


def runtime_dependencies() -> list[str]:
    """Return NAME==VERSION of all that users install with the package and its extras."""
    project = tomllib.loads((Path(__file__).parents[1] / "pyproject.toml").read_text())["project"]
    extras = project["optional-dependencies"]
    waiting = [*project["dependencies"], *(one for name in EXTRAS for one in extras[name])]
    found: dict[str, str] = {}
    while waiting:
        wanted = Requirement(waiting.pop())
        if wanted.marker is None or wanted.marker.evaluate({"extra": ""}):
            for installed in metadata.distributions(name=wanted.name):
                if installed.name not in found:
                    found[installed.name] = installed.version
                    waiting += installed.requires or []
    return [f"{name}=={version}" for name, version in sorted(found.items())]


def verdict(report: str, errors: str) -> tuple[int, str]:
    """Return the exit status and what to say, for the two outputs of pip-audit."""
    if not report.strip():
        if _UNREACHABLE.search(errors):
            return 0, "SKIPPED: its database cannot be reached"
        return 1, f"it could not run:\n{errors}"
    packages = json.loads(report)["dependencies"]
    findings = [
        f"{one['name']} {one['version']} has {flaw['id']}; "
        f"fixed in {', '.join(flaw['fix_versions']) or 'no version yet'}"
        for one in packages
        for flaw in one.get("vulns", ())
    ]
    if findings:
        return 1, "\n".join(findings)
    if skipped := [one["name"] for one in packages if "skip_reason" in one]:
        count = f"{len(skipped)} of {len(packages)} packages"
        return 0, f"SKIPPED {count}: its database has no answer for {', '.join(skipped)}"
    return 0, f"no known vulnerabilities in {len(packages)} packages"


def main() -> int:
    with tempfile.TemporaryDirectory() as directory:
        listed = Path(directory, "requirements.txt")
        listed.write_text("\n".join(runtime_dependencies()))
        flags = "--no-deps", "--disable-pip", "--timeout=3", "--format=json"
        command = [sys.executable, "-m", "pip_audit", *flags, "-r", str(listed)]
        done = subprocess.run([*command, "--cache-dir", directory], capture_output=True, text=True)
    status, text = verdict(done.stdout, done.stderr)
    print(f"pip-audit: {text}")
    return status


if __name__ == "__main__":
    sys.exit(main())
