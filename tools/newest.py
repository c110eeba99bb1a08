"""`python -m tools.newest PYTEST...`: run the checks that a release of other software could break.

`make test-newest` runs this in an environment without pins, and gives it a pytest command for the
quick suite. Each other group adds its paths to that command.
"""

import argparse
import platform
import subprocess
import sys
import tempfile
from importlib.metadata import distributions
from pathlib import Path
from xml.etree import ElementTree

GROUPS = {
    "quick": [],
    "stopping": [
        "tests/unit/runtime/cancellation",
        "tests/unit/primitives/grants",
        "tests/contracts/grants",
        "tests/search/stops",
    ],
    "integrations": ["tests/unit/integrations", "tests/e2e/frameworks"],
    "gateway": ["tests/unit/gateway", "tests/e2e/gateway"],
    "go": ["tests/e2e/clients", "-k", "not test_typescript"],
    "typescript": ["tests/e2e/clients", "-k", "test_typescript and not http2"],
    "http2": ["tests/e2e/clients", "-k", "http2"],  # a group of its own, because it needs nginx
}
CHECKS = ["mypy", *GROUPS]
PROGRAMS = {"Node": ["node", "--version"], "Go": ["go", "env", "GOVERSION"]}


def version_of(command: list[str]) -> str:
    try:
        return subprocess.check_output(command, text=True).strip()
    except (subprocess.CalledProcessError, OSError):
        return "is missing"


def print_versions() -> None:
    packages = {f"{one.name.lower()}=={one.version}" for one in distributions()}
    print("\nPackages:", *sorted(packages))
    programs = [f"{name} {version_of(command)}" for name, command in PROGRAMS.items()]
    print(f"\nPython {platform.python_version()}", *programs, sep=", ")


def run_mypy() -> tuple[bool, str]:
    # Packages that have dropped the oldest supported Python may use a newer syntax.
    version = "{}.{}".format(*sys.version_info)
    status = subprocess.call([sys.executable, "-m", "mypy", "--python-version", version])
    return status == 0, f"exit status {status}"


def run_tests(command: list[str]) -> tuple[bool, str]:
    """Return whether a pytest command ran at least one test and succeeded, and a summary."""
    with tempfile.TemporaryDirectory() as directory:
        report = Path(directory, "report.xml")
        status = subprocess.call([*command, f"--junitxml={report}"])
        cases = ElementTree.parse(report).findall(".//testcase") if report.exists() else []
    skipped = sum(case.find("skipped") is not None for case in cases)
    ran = len(cases) - skipped
    return status == 0 and ran > 0, f"{ran} tests ran, {skipped} were skipped"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", action="append", choices=CHECKS, help="run only this check")
    parser.add_argument("pytest", nargs=argparse.REMAINDER)
    options = parser.parse_args()
    results = {}
    for name in options.only or CHECKS:
        print(f"\n==> {name}", flush=True)
        results[name] = run_mypy() if name == "mypy" else run_tests(options.pytest + GROUPS[name])
    print_versions()
    for name, (has_passed, summary) in results.items():
        print(f"{name}: {'passed' if has_passed else 'FAILED'} ({summary})")
    return not all(has_passed for has_passed, _ in results.values())


if __name__ == "__main__":
    sys.exit(main())
