"""Another checkout of Folkmoot, which takes turns with this one as if it were a peer.

It runs this checkout's benchmarks, with the same interpreter and dependencies.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import patch

NAME = "folkmoot-baseline"
_commands: dict[str, list[str]] = {}


def add_option(parser: argparse.ArgumentParser) -> None:
    def checkout(path: str) -> Path:
        if not Path(path, "folkmoot/__init__.py").is_file():
            raise argparse.ArgumentTypeError(f"{path} is not the root of a checkout of Folkmoot")
        return Path(path).resolve()

    parser.add_argument(
        "--baseline", type=checkout, metavar="CHECKOUT", help="also measure this checkout"
    )


def python(system: str) -> list[str]:
    """Return the command that starts an interpreter for a system's clients and servers."""
    return _commands.get(system, [sys.executable])


def systems() -> list[str]:
    """Return the baseline's name within a block of `using()`, and otherwise nothing."""
    return list(_commands)


@contextmanager
def using(checkout: Path | None) -> Iterator[dict[str, str]]:
    """Make a checkout the baseline, if one is given. Yield its version by its name."""
    if checkout is None:
        yield {}
        return
    with tempfile.TemporaryDirectory(prefix="folkmoot-bench-") as folder:
        # Python and gunicorn both import from the working directory first.
        Path(folder, "folkmoot").symlink_to(checkout / "folkmoot")
        Path(folder, "benchmarks").symlink_to(Path(__file__).resolve().parents[1])
        command = ["env", "--chdir", folder, "--unset=PYTHONSAFEPATH", sys.executable]
        ask = [*command, "-c", "import folkmoot; print(folkmoot.__version__)"]
        with patch.dict(_commands, {NAME: command}):
            yield {NAME: subprocess.check_output(ask, text=True).strip()}
