"""`python -m tools.platforms SYSTEM [--smoke] [PYTEST ARGUMENTS]`: test another operating system.

windows   Windows CPython under Wine, with a wheel of this checkout in a virtual environment
macos     this Python, with the differences that `emulation.py` lists
portable  tests/e2e/shared on Linux, with the endpoint and the process proof of Windows
native    this Python as it is, on a real Mac or Windows host

`selection.toml` lists the tests. Paths among the arguments replace that list.
"""

import argparse
import os
import shlex
import shutil
import subprocess
import sys
import sysconfig
import tempfile
import venv
from pathlib import Path

from tools.platforms.selection import SELECTION

HERE = Path(__file__).parent
ROOT = Path(__file__).parents[2]
BUILD = ROOT / "build/platforms"
WINE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "folkmoot/wine")
UNAVAILABLE = 77


def emulate(site: Path, system: str) -> None:
    """Apply the emulation in every process of an environment, whatever its variables are."""
    shutil.copy(HERE / "emulation.py", site / "_emulation.py")
    (site / "emulation.pth").write_text(f"import _emulation; _emulation.{system}()\n")


def run_emulated(system: str, arguments: list[str]) -> int:
    home = BUILD / system
    venv.create(home, symlinks=True)
    python, [site] = home / "bin/python", home.glob(f"lib/python3.{sys.version_info.minor}*/site-*")
    packages = sysconfig.get_path("purelib")
    (site / "base.pth").write_text(f"import site; site.addsitedir({packages!r})\n")
    emulate(site, system)
    script = home / "bin/folkmoot"
    # A `#!` line cannot hold a path with a space. Python reads the second line as a string.
    header = f"#!/bin/sh\n'''exec' {shlex.quote(str(python))} \"$0\" \"$@\" #'''\n"
    script.write_text(f"{header}from folkmoot.cli import main\nmain()\n")
    script.chmod(0o755)
    # macOS starts programs with 256 descriptors, and has a long temporary directory.
    with tempfile.TemporaryDirectory(prefix="folkmoot-".ljust(43, "x")) as temporary:
        command = ["sh", "-c", 'ulimit -Sn 256 && exec "$@"', "sh", python, *arguments]
        return subprocess.call(command, env={**os.environ, "TMPDIR": temporary})


def run_under_wine(arguments: list[str]) -> int:
    if (code := subprocess.call([HERE / "install_wine.sh", WINE])) == UNAVAILABLE:
        print("SKIPPED: no test was run for Windows.")
        return 0
    home = BUILD / "windows"
    python, site = home / "Scripts/python.exe", home / "Lib/site-packages"
    if not code and not python.exists():
        options = "--without-pip", "--system-site-packages"
        code = relay([WINE / "python", "-m", "venv", *options, f"Z:{home}"])
    if code:
        return code
    install = [WINE / "tools/bin/uv", "pip", "install", "-q", "--no-deps", "--reinstall"]
    subprocess.check_call([*install, "--python", sys.executable, "--target", site, ROOT])
    emulate(site, "wine")
    windows = [WINE / "wine", python]
    return relay([*windows, *arguments]) or exchange_directory(windows)


def exchange_directory(windows: list) -> int:
    """Check that Linux and Windows each open what the other has written and left open."""
    program = (
        "import os, sys, folkmoot.sync; cluster = folkmoot.sync.open(sys.argv[1]);"
        "values = cluster.list('l'); values.append(value := bytes(range(256)));"
        "assert values.all() == [value] * int(sys.argv[2]); os._exit(0)"
    )
    with tempfile.TemporaryDirectory() as data:
        for turn, python in enumerate([windows, [sys.executable], windows], start=1):
            if code := relay([*python, "-c", program, data, str(turn)]):
                return code
    print("A data directory moved from Windows to Linux and back.")
    return 0


def relay(command: list) -> int:
    """Run a command with pipes as its streams. Python under Wine 8 rejects other kinds."""
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    with subprocess.Popen(command, bufsize=0, **pipes) as child:
        child.stdin.close()
        while data := child.stdout.read(4096):
            sys.stdout.buffer.write(data)
            sys.stdout.flush()
    return child.returncode


def main() -> int:
    parser = argparse.ArgumentParser(usage=__doc__, allow_abbrev=False)
    parser.add_argument("system", choices=["windows", "macos", "portable", "native"])
    parser.add_argument("--smoke", action="store_true", help="run only what CI runs")
    options, more = parser.parse_known_args()
    arguments = ["-m", "pytest", "-q", "-r", "fE", "--hypothesis-profile", "seeded"]
    if options.system == "portable":
        paths = ["e2e/shared"]
    else:
        is_windows = options.system == "windows" or sys.platform == "win32"
        paths = SELECTION["smoke" if options.smoke else "windows" if is_windows else "applicable"]
        arguments += ["--without-slow"]
    arguments += more
    if not any(word.startswith("tests") for word in more):
        arguments += [f"tests/{path}" for path in paths]
    os.chdir(ROOT)
    if options.system == "native":
        return subprocess.call([sys.executable, *arguments])
    if options.system == "windows":
        return run_under_wine(arguments)
    return run_emulated(options.system, arguments)


if __name__ == "__main__":
    sys.exit(main())
