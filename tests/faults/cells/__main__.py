"""Run cells of real faults one after the other, and print a table of what they showed."""

from __future__ import annotations

import argparse
import functools
import math
import os
import random
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from tests.faults.cells.faults import FAULTS, MIXED, QUICK, sequence_of
from tests.faults.cells.plan import Plan, Result
from tests.faults.cells.system import ISOLATED, CellFailed, run
from tests.faults.cells.workloads import PRIMITIVES

CELL_LIMIT_S, ROUND_LIMIT_S = 120, 40
"""A cell is killed after the first, plus the second for each of its rounds."""
NEEDS = {
    "hosts": ("Linux namespaces and iproute2", "ip link add one type veth peer name two"),
    "firewall": ("nftables", "nft add table ip trial"),
    "clocks": ("a C compiler", "cc --version"),
    "strace": ("strace", "sleep 1 & strace -p $!"),
    "disks": ("root, loop devices and e2fsprogs", 'mkfs.ext4 -V && test -w "$(losetup --find)"'),
}
"""What faults need: in words, and as a shell command that tries it."""


@functools.cache
def is_available(need: str) -> bool:
    try:
        run(*ISOLATED, "sh", "-c", NEEDS[need][1])
    except (CellFailed, FileNotFoundError):
        return False
    return True


def run_cell(fault: str, primitive: str, options: argparse.Namespace) -> Result:
    sequence = sequence_of(fault, options.rounds, options.seed)
    needs = ["hosts", *(need for name in sequence for need in FAULTS[name].needs)]
    for need in needs:
        if not is_available(need):
            return Result(skipped=f"needs {NEEDS[need][0]}")
    directory = Path(tempfile.mkdtemp(prefix=f"folkmoot-{fault}-"))
    keep = options.keep
    try:
        Plan(
            fault=fault,
            primitive=primitive,
            rounds=options.rounds,
            seed=options.seed,
            settings=options.set,
            has_disks="disks" in needs,
            has_clocks="clocks" in needs,
        ).save(directory)
        result = run_isolated(directory, CELL_LIMIT_S + ROUND_LIMIT_S * len(sequence))
        keep = keep or result.problems
        return result
    finally:
        if keep:
            print(f"  logs and history are in {directory}", file=sys.stderr)
        else:
            shutil.rmtree(directory)


def run_isolated(directory: Path, limit_s: float) -> Result:
    command = [*ISOLATED, sys.executable, "-m", "tests.faults.cells.cell", str(directory)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, start_new_session=True) as cell:
        try:
            cell.wait(limit_s)
        except subprocess.TimeoutExpired:
            return Result(problems=[f"the cell did not end within {limit_s} s"])
        finally:
            if cell.poll() is None:
                os.killpg(cell.pid, signal.SIGKILL)
            cell.communicate()  # the pipe closes when the cell itself has ended
    if cell.returncode:
        return Result(problems=[f"the cell itself failed with status {cell.returncode}"])
    return Result.load(directory)


def verdict(result: Result) -> str:
    if result.skipped:
        return f"SKIPPED: {result.skipped}"
    return "FAILED" if result.problems else "passed"


def print_table(results: dict[str, Result]) -> None:
    counts = "faults", "successes", "errors", "calls_checked", "events", "terms", "sessions_lost"
    titles = [count.replace("_", " ") for count in counts]
    rows = [["cell", "result", *titles, "leader loss to next write (median, worst)"]]
    rows.append(["---"] * len(rows[0]))
    for name, result in results.items():
        times = result.recoveries_s
        recovery = f"{statistics.median(times):.2f} s, {max(times):.2f} s" if times else ""
        numbers = [f"{getattr(result, count):,}" for count in counts]
        rows.append([name, verdict(result), *numbers, recovery])
    print("".join(f"| {' | '.join(row)} |\n" for row in rows))
    if times := sorted(one for result in results.values() for one in result.recoveries_s):
        median, p99 = statistics.median(times), times[math.ceil(len(times) * 0.99) - 1]
        print(f"Leader loss to next write: median {median:.2f} s, p99 {p99:.2f} s of {len(times)}.")


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.faults.cells", description=__doc__)
    faults, primitives = ["each", *FAULTS, MIXED], ["all", "each", *PRIMITIVES]
    add = parser.add_argument
    add("--fault", nargs="+", choices=faults, default=QUICK)
    add("--primitive", choices=primitives, default="all", help="all in one cell, or a cell each")
    add("--rounds", type=int, default=2, help="how often a cell's fault strikes")
    add("--seed", type=int, default=random.randrange(1_000_000), help="of choices, not of timing")
    add("--set", action="append", default=[], metavar="NAME=VALUE", help="a setting for servers")
    add("--keep", action="store_true", help="keep the files of cells that pass, too")
    options = parser.parse_args()
    if options.rounds < 1:
        parser.error(f"--rounds is {options.rounds}: it must be at least 1")
    return options


def main() -> int:
    options, began = parse_options(), time.monotonic()
    os.environ["PATH"] += ":/usr/sbin:/sbin"  # often missing from an ordinary user's
    results = {}
    try:
        for fault in [*FAULTS, MIXED] if "each" in options.fault else options.fault:
            for primitive in PRIMITIVES if options.primitive == "each" else [options.primitive]:
                name = f"{primitive} × {fault}"
                print(f"[{time.monotonic() - began:4.0f} s] {name}", file=sys.stderr)
                result = results[name] = run_cell(fault, primitive, options)
                print(f"  {verdict(result)}", *result.problems, sep="\n  ", file=sys.stderr)
    finally:
        print_table(results)
    failed = sum(bool(result.problems) for result in results.values())
    skipped = sum(bool(result.skipped) for result in results.values())
    passed = len(results) - failed - skipped
    print(
        f"{passed} passed, {failed} failed, {skipped} skipped in {time.monotonic() - began:.0f} s; "
        f"ROUNDS={options.rounds} SEED={options.seed}."
    )
    return 0 if passed and not failed else 1


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
