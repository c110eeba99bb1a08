"""Flask handlers under gunicorn, on shared:// beside Redis (Linux only).

Four sync workers serve eight connections from ApacheBench. Redis syncs its data but not its locks,
as Folkmoot does. Results are saved in benchmarks/results/. TMPDIR selects the disk.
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


@contextmanager
def gunicorn(folder: str, checkout: str) -> Iterator[tuple[str, list[int]]]:
    """Serve `web_app.py`. Once all workers are ready, yield its URL and their process IDs."""
    # Leave the user's control socket alone. Older versions lack the flag, but ignore this setting.
    settings = Path(folder, "gunicorn.conf.py")
    settings.write_text("control_socket_disable = True\n")
    with socket.create_server((HOST, 0)) as listener:
        command = [
            *baseline.python(checkout), "-m", "gunicorn", "--workers", str(WORKERS),
            "--bind", f"fd://{listener.fileno()}", "--config", str(settings),
            "--log-level", "error", f"benchmarks.one_host.web_app:create({folder!r}, {checkout!r})",
        ]  # fmt: skip
        with subprocess.Popen(
            supervised(command), stdout=subprocess.PIPE, pass_fds=[listener.fileno()]
        ) as server:
            try:
                workers = [rounds.reply(server) for _ in range(WORKERS)]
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
    with ExitStack() as stack:
        checkouts = ["folkmoot", *baseline.systems()]
        servers = rounds.start_servers(stack, folder, [*checkouts, "redis", "redis-polling"])
        sites = {one: stack.enter_context(gunicorn(folder, one)) for one in checkouts}

        def turn(system: str, row: str) -> rounds.Turn:
            url, workers = sites.get(system, sites["folkmoot"])
            return rounds.with_cpu(Load(f"{url}/{system}/{row}", folder), workers, servers[system])

        for row in rows:
            turns = {system: turn(system, row) for system in rounds.systems_of(row, peers)}
            rounds.alternate(results, row, turns)


def main() -> None:
    arguments = rounds.parser("web_requests", __doc__, list(report.WEB_REQUESTS)).parse_args()
    if shutil.which("ab") is None:
        sys.exit("ApacheBench is not installed (Debian: apt install apache2-utils)")
    for name in "redis", "flask", "gunicorn":
        if reason := rounds.missing(name):
            sys.exit(reason)
    rounds.run(measure, arguments, arguments.only, ["redis"])


if __name__ == "__main__":
    main()
