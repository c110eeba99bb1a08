"""Flask and FastAPI handlers, on shared:// beside Redis (Linux only).

Four sync workers, one worker with threads, or one async worker serve eight connections from
ApacheBench. Redis syncs its data but not its locks, as Folkmoot does. Results are saved in
benchmarks/results/. TMPDIR selects the disk.
"""

from __future__ import annotations

import csv
import re
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from benchmarks.harness import baseline, report
from benchmarks.harness.processes import HOST, supervised
from benchmarks.one_host import rounds

WORKERS = 4
CONNECTIONS = 8
REQUESTS_MIN = 200
"""The fewest requests in a turn, so that its p99 is not simply the slowest request."""


def gunicorn(folder: str, checkout: str, descriptor: int, *options: str) -> list[str]:
    """Return the interpreter's arguments that serve `web_app.py`."""
    # Leave the user's control socket alone. Older versions lack the flag, but ignore this setting.
    settings = Path(folder, "gunicorn.conf.py")
    settings.write_text("control_socket_disable = True\n")
    return [
        "-m", "gunicorn", *options, "--bind", f"fd://{descriptor}", "--config", str(settings),
        "--log-level", "error", f"benchmarks.one_host.web_app:create({folder!r}, {checkout!r})",
    ]  # fmt: skip


def server_of(row: str, folder: str, checkout: str, descriptor: int) -> tuple[list[str], int]:
    """Return the interpreter's arguments for a row's web server, and its number of workers."""
    if row == "web-async":
        return ["-m", "benchmarks.one_host.web_async_app", folder, checkout, str(descriptor)], 1
    if row == "web-threads":
        return gunicorn(folder, checkout, descriptor, f"--threads={CONNECTIONS}"), 1
    return gunicorn(folder, checkout, descriptor, f"--workers={WORKERS}"), WORKERS


@contextmanager
def site(row: str, folder: str, checkout: str) -> Iterator[tuple[str, list[int]]]:
    """Serve a row. Once all workers are ready, yield the URL and their process IDs."""
    with socket.create_server((HOST, 0)) as listener:
        arguments, count = server_of(row, folder, checkout, listener.fileno())
        command = supervised([*baseline.python(checkout), *arguments])
        with subprocess.Popen(
            command, stdout=subprocess.PIPE, pass_fds=[listener.fileno()]
        ) as server:
            try:
                workers = [rounds.reply(server) for _ in range(count)]
                yield f"http://{HOST}:{listener.getsockname()[1]}", workers
            finally:
                server.terminate()


class Load:
    """Sends requests to one handler.

    A turn's number of requests follows from the previous turn's rate. With a time limit instead,
    ApacheBench would abandon the requests that have waited longest.
    """

    def __init__(self, url: str, folder: str) -> None:
        self._url = url
        self._percentiles = Path(folder, "percentiles.csv")
        self._rate = 0.0

    def __call__(self, seconds: float) -> rounds.Figures:
        count = max(REQUESTS_MIN, round(self._rate * seconds))
        options = ["-q", "-n", str(count), "-c", str(CONNECTIONS), "-e", str(self._percentiles)]
        output = subprocess.check_output(["ab", *options, self._url], text=True)
        totals = dict(re.findall(r"(?m)^(.+?): +([\d.]+)", output))
        if totals["Failed requests"] != "0" or "Non-2xx responses" in totals:
            sys.exit(f"requests to {self._url} failed:\n{output}")
        self._rate = float(totals["Requests per second"])
        latencies_ms = dict(csv.reader(self._percentiles.read_text().splitlines()))
        return {"rate": self._rate, "count": count, "p99_ms": float(latencies_ms["99"])}


def measure(results: report.Results, folder: str, rows: list[str], peers: list[str]) -> None:
    checkouts = ["folkmoot", *baseline.systems()]

    def measure_row(row: str, stack: ExitStack) -> None:
        sites = {one: stack.enter_context(site(row, folder, one)) for one in checkouts}
        turns = {}
        for system in rounds.systems_of(row, peers):
            url, workers = sites.get(system, sites["folkmoot"])
            load = Load(f"{url}/{system}/{row}", folder)
            turns[system] = rounds.with_cpu(load, workers, servers[system])
        rounds.alternate(results, row, turns)

    with ExitStack() as stack:
        servers = rounds.start_servers(stack, folder, [*checkouts, "redis", "redis-polling"])
        for row in rows:
            with ExitStack() as row_stack:
                measure_row(row, row_stack)


def main() -> None:
    arguments = rounds.parser("web_requests", __doc__, list(report.WEB_REQUESTS)).parse_args()
    if shutil.which("ab") is None:
        sys.exit("ApacheBench is not installed (Debian: apt install apache2-utils)")
    for name in "redis", "flask", "gunicorn", "fastapi", "uvicorn":
        if reason := rounds.missing(name):
            sys.exit(reason)
    rounds.run(measure, arguments, arguments.only, ["redis"])


if __name__ == "__main__":
    main()
