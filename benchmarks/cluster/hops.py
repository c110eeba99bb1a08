"""`python -m benchmarks.cluster.hops`: where the time of one sequential write goes, hop by hop.

Three server processes and one client, which writes one value after the other. Each process notes
when it receives, sends and syncs; they share the machine's clock, so the notes fit together. Prints
the median length of each hop, and with `--svg FILE` draws them.
"""

from __future__ import annotations

import argparse
import asyncio
import atexit
import json
import os
import shutil
import statistics
import sys
import tempfile
import time
from bisect import bisect_left
from collections.abc import Callable
from pathlib import Path
from typing import Any

from benchmarks.harness.systems import Folkmoot

NOTES_TO = "BENCH_HOPS_TO"
"""Names the directory into which a server process writes its notes."""
Notes = dict[str, list[float]]
"""What happened, and when, in seconds."""
HOPS = [
    ("client", "the call, until its frame is sent", "call", "send"),
    ("", "on the wire", "", "receive"),
    ("leader", "decode, check, append; the first follower is sent to", "receive", "send"),
    ("", "on the wire", "", "receive"),
    ("follower", "decode, check, append", "receive", "sync"),
    ("follower", "sync of its disk", "sync", "synced"),
    ("follower", "answer", "synced", "send"),
    ("", "on the wire, and until the leader has synced, too", "", "receive"),
    ("leader", "commit, apply, answer", "receive", "send"),
    ("", "on the wire", "", "receive"),
    ("client", "decode; the task goes on", "receive", "answer"),
]
"""Where, what for, and from what to what."""


def note_everything(notes: Notes) -> None:
    """Have this process note what its links and its disk do."""
    from folkmoot.server.storage.disk.files import DirectoryFiles
    from folkmoot.transport.protocol_link import PlainLink, ProtocolLink

    def noting(method: Callable[..., Any], before: str, after: str = "") -> Callable[..., Any]:
        clock, begun = time.monotonic, notes.setdefault(before, [])
        ended = notes.setdefault(after, []) if after else None

        def noted(self: Any, *arguments: Any) -> Any:
            begun.append(clock())
            found = method(self, *arguments)
            if ended is not None:
                ended.append(clock())
            return found

        return noted

    for owner, name, kinds in (
        (ProtocolLink, "buffer_updated", ("receive",)),
        (PlainLink, "data_received", ("receive",)),
        (ProtocolLink, "send", ("send",)),
        (DirectoryFiles, "sync", ("sync", "synced")),
    ):
        setattr(owner, name, noting(getattr(owner, name), *kinds))


class NotingServers(Folkmoot):
    """Folkmoot's servers, which note what they do."""

    def command(self, number: int) -> list[str]:
        python, dash_m, _, *arguments = super().command(number)
        return [python, dash_m, "benchmarks.cluster.hops", *arguments]


def serve() -> None:
    """Be a server that notes what it does: the command line is that of `folkmoot server`."""
    from folkmoot.cli import main as folkmoot

    notes: Notes = {}
    note_everything(notes)
    path = Path(os.environ[NOTES_TO]) / f"{os.getpid()}.json"
    atexit.register(lambda: path.write_text(json.dumps(notes)))
    folkmoot()


async def write(address: str, seconds: float) -> Notes:
    """Write for so long; return what this process noted."""
    import folkmoot

    notes: Notes = {"call": [], "answer": []}
    async with folkmoot.open(address) as cluster:
        written = cluster.map("hops", codec="bytes")
        await written.set("key", b"")
        await asyncio.sleep(0.5)
        note_everything(notes)
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            notes["call"].append(time.monotonic())
            await written.set("key", b"v" * 100)
            notes["answer"].append(time.monotonic())
    return notes


def lengths(client: Notes, leader: Notes, followers: list[Notes]) -> list[float]:
    """Return the median length of each hop in microseconds: those of the quicker follower."""
    found: list[list[float]] = [[] for _ in HOPS]
    for begin, end in zip(client["call"], client["answer"], strict=True):
        ways = [_way(begin, end, client, leader, follower) for follower in followers]
        whole = [way for way in ways if way]
        if whole:
            for length, hop in zip(min(whole, key=lambda way: way[7]), found, strict=True):
                hop.append(length)
    return [statistics.median(hop) * 1e6 for hop in found]


def _way(begin: float, end: float, client: Notes, leader: Notes, follower: Notes) -> list[float]:
    """Follow one write; empty where something else came in between."""
    at, way = begin, []
    notes = client
    for position, (_, _, _, until) in enumerate(HOPS):
        notes = {1: leader, 3: follower, 7: leader, 9: client}.get(position, notes)
        times = notes[until]
        index = bisect_left(times, at)
        if index == len(times) or times[index] > end:
            return []
        way.append(times[index] - at)
        at = times[index]
    return way


def draw(hops: list[float]) -> str:
    """Draw the hops, one line each, as an SVG."""
    total, height, left, scale = sum(hops), 26, 330, 0.42
    colours = {"client": "#4c78a8", "leader": "#f58518", "follower": "#54a24b", "": "#b8b8b8"}
    width, at = left + total * scale + 90, 0.0
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width:.0f}" height="{height * 13}" '
        'font-family="sans-serif" font-size="12">',
        '<rect width="100%" height="100%" fill="white"/>',
    ]
    for row, ((where, what, *_), length) in enumerate(zip(HOPS, hops, strict=True)):
        y, x = 10 + row * height, left + at * scale
        label = f"{where}: {what}" if where else what
        lines.append(f'<text x="{left - 8}" y="{y + 14}" text-anchor="end">{label}</text>')
        size = f'width="{max(length * scale, 1):.1f}" height="18"'
        lines.append(f'<rect x="{x:.1f}" y="{y}" {size} fill="{colours[where]}"/>')
        end = x + length * scale + 5
        lines.append(f'<text x="{end:.1f}" y="{y + 14}">{length:.0f} µs</text>')
        at += length
    lines.append(f'<text x="{left}" y="{height * 12 + 14}">{total:.0f} µs in all</text></svg>')
    return "\n".join(lines) + "\n"


def main() -> None:
    """Measure, print, draw."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.cluster.hops", description=__doc__)
    parser.add_argument("--seconds", type=float, default=4.0)
    parser.add_argument("--svg", type=Path, help="draw the hops into this file")
    arguments = parser.parse_args()
    base = Path(tempfile.mkdtemp(prefix="folkmoot-hops-"))
    os.environ[NOTES_TO] = str(base)
    servers = NotingServers(base / "servers")
    try:
        servers.start()
        leader = servers.processes.children[servers.leader()].pid
        client = asyncio.run(write(servers.address(), arguments.seconds))
        pids = [child.pid for child in servers.processes.children.values()]
        servers.stop()
        notes = {pid: json.loads((base / f"{pid}.json").read_text()) for pid in pids}
    finally:
        servers.stop()
        shutil.rmtree(base, ignore_errors=True)
    hops = lengths(client, notes.pop(leader), list(notes.values()))
    for (where, what, *_), length in zip(HOPS, hops, strict=True):
        print(f"{length:6.0f} us  {where:9} {what}")
    print(f"{sum(hops):6.0f} us  in all")
    if arguments.svg:
        arguments.svg.write_text(draw(hops))


if __name__ == "__main__":
    if len(sys.argv) > 1 and sys.argv[1] == "server":
        serve()
    else:
        main()
