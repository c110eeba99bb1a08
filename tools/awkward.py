"""`python -m tools.awkward TARGET ...`: run make in a fresh clone, as on an untidy laptop.

The path has a space, `.venv` has no pip, only 256 files may be open, the default ports are taken,
and variables are set for terminals and libraries. The run fails if it leaves a process behind, or
50 MB of temporary files.
"""

import os
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

ROOT = Path(__file__).parents[1]
DEFAULT_PORTS = 7400, 7401, 7402, 7410, 7411, 7412, 7420, 7421, 7422, 7480
LEFT_BYTES_MAX = 50_000_000
EXIT_S = 30
"""How long processes have to end. A shared:// server outlives its last client for a while."""
VARIABLES = {
    "CELERY_BROKER_URL": "no-such-broker://",
    "COLUMNS": "50",
    "DJANGO_SETTINGS_MODULE": "no_such_project.settings",
    "FOLKMOOT_URL": "no-such-cluster://",
    "FORCE_COLOR": "1",
    "OTEL_SDK_DISABLED": "true",
    "TERM": "dumb",
    "TZ": "Asia/Kathmandu",
}


@contextmanager
def default_ports_taken() -> Iterator[None]:
    with ExitStack() as listeners:
        for port in DEFAULT_PORTS:
            with suppress(OSError):  # another program has it
                listeners.enter_context(socket.create_server(("127.0.0.1", port)))
        yield


def leftovers(temporary: Path) -> list[str]:
    """Describe what remains of a run whose TMPDIR was `temporary`."""
    import psutil  # `make constraints` imports this module before psutil is installed

    processes = [
        process
        for process in psutil.process_iter(["cmdline", "environ"])
        if (process.info["environ"] or {}).get("TMPDIR") == str(temporary)
    ]
    _, remaining = psutil.wait_procs(processes, EXIT_S)
    found = []
    for process in remaining:
        with suppress(psutil.NoSuchProcess):
            if process.status() != psutil.STATUS_ZOMBIE:
                found.append(f"process {process.pid}, {process.info['cmdline']}")
    size = sum(path.lstat().st_size for path in temporary.rglob("*"))
    if size >= LEFT_BYTES_MAX:
        found.append(f"{size / 1e6:.0f} MB of temporary files")
    return found


def make_in_clone(python: str, arguments: list[str]) -> bool:
    """Return whether make succeeds in a clone of the last commit, and leaves nothing behind."""
    with tempfile.TemporaryDirectory() as top, default_ports_taken():
        clone, temporary = Path(top, "My Projects"), Path(top, "tmp")
        temporary.mkdir()
        subprocess.check_call(["git", "-c", "advice.detachedHead=0", "clone", "-q", ROOT, clone])
        subprocess.check_call([python, "-m", "venv", "--without-pip", clone / ".venv"])
        command = ["sh", "-c", 'ulimit -Sn 256 && exec make "$@"', "sh", *arguments]
        environment = os.environ | VARIABLES | {"TMPDIR": str(temporary)}
        if subprocess.call(command, cwd=clone, env=environment):
            return False
        found = leftovers(temporary)
        for one in found:
            print(f"The run left behind {one}.")
        return not found


if __name__ == "__main__":
    sys.exit(not make_in_clone(sys.executable, sys.argv[1:]))
