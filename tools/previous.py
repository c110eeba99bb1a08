"""`python -m tools.previous OPTIONS`: run the previous release's tests against today's package.

The release is checked out in build/previous, where a link to today's package replaces its own. The
options go to pytest, so paths are those of that release.
"""

import shutil
import subprocess
import sys
from pathlib import Path

from tests import ROOT
from tests.releases.released import LATEST

DIRECTORY = ROOT / "build/previous"
PACKAGE = ROOT / "folkmoot"

# pytest loads this in each of its processes, before any test.
CONFTEST = """\
from pathlib import Path

import folkmoot

IMPORTED = Path(folkmoot.__file__).resolve().parent
if IMPORTED != Path({package!r}):
    raise ImportError(f"the tests imported {{IMPORTED}} instead of " + {package!r})


def pytest_terminal_summary(terminalreporter):
    terminalreporter.write_line(
        f"The tests of {release} imported folkmoot {{folkmoot.__version__}} from {{IMPORTED}}."
    )
"""


def prepare(release: str, directory: Path) -> None:
    """Check out a release with today's package. Some of its tests need the Git history too."""
    shutil.rmtree(directory, ignore_errors=True)
    subprocess.run(["git", "clone", "-q", "--shared", "--no-checkout", ROOT, directory], check=True)
    if subprocess.call(["git", "checkout", "-q", "--detach", release], cwd=directory):
        sys.exit(f"This clone lacks the release {release}. Run `git fetch --unshallow`.")
    shutil.rmtree(directory / "folkmoot")
    (directory / "folkmoot").symlink_to(PACKAGE, target_is_directory=True)
    conftest = CONFTEST.format(package=str(PACKAGE), release=release)
    (directory / "conftest.py").write_text(conftest, encoding="utf-8")


def main(options: list[str]) -> int:
    prepare(LATEST, DIRECTORY)
    return subprocess.call([sys.executable, "-m", "pytest", *options], cwd=DIRECTORY)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
