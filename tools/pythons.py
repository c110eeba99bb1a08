"""`python -m tools.pythons [3.X ...]`: run the README's two commands on each supported Python.

Each runs in a fresh clone of the last commit. The interpreter is `python3.X` on PATH, one that the
variable PYTHONS names, or conda-forge's if micromamba is installed.

The tests include their heavy cases, and run under the conditions of `tools/awkward.py`.
"""

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path

from tools import awkward

ROOT = Path(__file__).parents[1]


def supported() -> list[str]:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]
    return re.findall(r"Python :: (3\.\d+)", "\n".join(project["classifiers"]))


def of_quarter(quarter: int, current: str) -> list[str]:
    """Return a quarter's share of the supported versions other than `current`."""
    return [one for one in supported() if one != current][quarter - 1 :: 4]


def installed(versions: list[str]) -> dict[str, str]:
    """Return an interpreter for each version that is found, such as 3.12.1."""
    found = {}
    named = os.environ.get("PYTHONS", "").split()
    query = "import platform, sys; print(platform.python_version(), sys.executable)"
    for name in [*(f"python{version}" for version in versions), *named]:
        try:
            output = subprocess.check_output([name, "-c", query], stderr=subprocess.DEVNULL)
        except (subprocess.CalledProcessError, OSError):  # also a pyenv shim with nothing behind it
            if name in named:
                sys.exit(f"PYTHONS names {name}, which does not run")
        else:
            version, path = output.decode().strip().split(maxsplit=1)
            found[version] = path
    return found


def interpreter(version: str, prefix: Path) -> str | None:
    """Return an installed interpreter, or install conda-forge's into `prefix` if possible."""
    for found, path in installed([version]).items():
        if found.startswith(f"{version}."):
            return path
    create = ["micromamba", "create", "-qy", "--override-channels", "-c", "conda-forge"]
    if shutil.which("micromamba") and not subprocess.call(
        [*create, "-p", prefix, f"python={version}"]
    ):
        return str(prefix / "bin/python")
    return None


def has_wheels(version: str) -> bool:
    """Return whether the pins for development can be installed here without a compiler."""
    command = [sys.executable, "-m", "uv", "pip", "compile", "--quiet", "--only-binary=:all:"]
    command += [f"--python-version={version}", "--constraint=constraints.txt", "pyproject.toml"]
    command += [f"--extra={name}" for name in ("dev", "docs", "fast")]
    is_complete = subprocess.call(command, cwd=ROOT, stdout=subprocess.DEVNULL) == 0
    remedy = "a pin has no wheel: require another version for this Python in pyproject.toml"
    print(f"Python {version}: {'every pin has a wheel' if is_complete else remedy}", flush=True)
    return is_complete


def run_in_clone(version: str, targets: list[str]) -> bool | None:
    """Return whether the make targets pass, or None if there is no interpreter."""
    with tempfile.TemporaryDirectory() as temporary:
        python = interpreter(version, Path(temporary, "python"))
        if python is None:
            return None
        subprocess.check_call([python, "--version"])
        return awkward.make_in_clone(python, [*targets, "ARGS=--with-heavy --color=no"])


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("versions", nargs="*", default=supported())
    parser.add_argument("--wheels", action="store_true", help="only check that pins have wheels")
    parser.add_argument(
        "--quarter",
        type=int,
        choices=range(1, 5),
        help="run only `make test`, on the Python of this quarter if it is available",
    )
    options = parser.parse_args()
    versions, targets = options.versions, ["demo", "test"]
    if options.quarter:
        versions, targets = of_quarter(options.quarter, "{}.{}".format(*sys.version_info)), ["test"]
    failed = [version for version in versions if not has_wheels(version)]
    results = {} if options.wheels else {one: run_in_clone(one, targets) for one in versions}
    for version, result in results.items():
        missing = "SKIPPED, because it is neither installed nor available through micromamba"
        print(f"Python {version}:", {True: "passed", False: "FAILED", None: missing}[result])
        if result is False or (result is None and not options.quarter):
            failed.append(version)
    return bool(failed)


if __name__ == "__main__":
    sys.exit(main())
