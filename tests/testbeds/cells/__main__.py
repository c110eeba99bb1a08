"""Run cells of real faults one after the other, and print a table of what they showed."""

from __future__ import annotations

import argparse
import functools
import itertools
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
from collections.abc import Iterable
from pathlib import Path

from tests.testbeds.cells.faults import FAULTS, MIXED, QUICK, SECOND_FAULTS, sequence_of
from tests.testbeds.cells.plan import Plan, Result
from tests.testbeds.cells.system import ISOLATED, CellFailed, run
from tests.testbeds.cells.workloads import PRIMITIVES

CELL_LIMIT_S, ROUND_LIMIT_S = 120, 40
"""A cell is killed after the first, plus the second for each of its rounds."""
LONG_RUN = 10
"""From this many cells on, the check of sessions must have applied in half of them."""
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


def run_cell(fault: str, primitive: str, seed: int, options: argparse.Namespace) -> Result:
    sequence = sequence_of(fault, options.rounds, seed)
    second_faults = options.second or (list(SECOND_FAULTS) if fault == MIXED else [])
    needs = ["hosts", *(need for name in sequence + second_faults for need in FAULTS[name].needs)]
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
            seed=seed,
            second_faults=second_faults,
            client_bug=options.client_bug,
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
    command = [*ISOLATED, sys.executable, "-m", "tests.testbeds.cells.cell", str(directory)]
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
    titles += ["sessions that had to survive", "leader loss to next write (median, worst)"]
    rows = [["cell", "result", *titles]]
    rows.append(["---"] * len(rows[0]))
    for name, result in results.items():
        times = result.recoveries_s
        recovery = f"{statistics.median(times):.2f} s, {max(times):.2f} s" if times else ""
        numbers = [f"{getattr(result, count):,}" for count in counts]
        demanded = f"{sum(result.demands)} of {len(result.demands)}"
        rows.append([name, verdict(result), *numbers, demanded, recovery])
    print("".join(f"| {' | '.join(row)} |\n" for row in rows))
    if times := sorted(one for result in results.values() for one in result.recoveries_s):
        median, p99 = statistics.median(times), times[math.ceil(len(times) * 0.99) - 1]
        print(f"Leader loss to next write: median {median:.2f} s, p99 {p99:.2f} s of {len(times)}.")


def report_coverage(results: Iterable[Result]) -> bool:
    """Print how often the check of sessions applied, and return whether that is often enough."""
    applied = [any(result.demands) for result in results if not result.skipped]
    is_enough = len(applied) < LONG_RUN or 2 * sum(applied) >= len(applied)
    remark = "" if is_enough else " FAILED: that is under half."
    print(f"The check of sessions applied in {sum(applied)} of {len(applied)} cells.{remark}")
    return is_enough


def parse_options(argv: list[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.testbeds.cells", description=__doc__)
    faults, primitives = ["each", *FAULTS, MIXED], ["all", "each", *PRIMITIVES]
    add = parser.add_argument
    add("--fault", nargs="+", choices=faults, default=QUICK)
    add("--primitive", choices=primitives, default="all", help="all in one cell, or a cell each")
    add("--rounds", type=int, default=2, help="how often a cell's fault strikes")
    add("--seed", type=int, default=random.randrange(1_000_000), help="of choices, not of timing")
    add("--seeds", type=int, default=1, help="run each cell with this many consecutive seeds")
    add("--second", nargs="+", choices=SECOND_FAULTS, help="overlap each fault with one of these")
    add(
        "--client-bug",
        default="",
        metavar="NAME",
        help="a bug of tests/search/planted for the clients",
    )
    add("--set", action="append", default=[], metavar="NAME=VALUE", help="a setting for servers")
    add("--keep", action="store_true", help="keep the files of cells that pass, too")
    options = parser.parse_args(argv)
    if options.rounds < 1:
        parser.error(f"--rounds is {options.rounds}: it must be at least 1")
    return options


def main(argv: list[str] | None = None) -> int:
    options, began = parse_options(argv), time.monotonic()
    os.environ["PATH"] += ":/usr/sbin:/sbin"  # often missing from an ordinary user's
    results = {}
    faults = [*FAULTS, MIXED] if "each" in options.fault else options.fault
    primitives = PRIMITIVES if options.primitive == "each" else [options.primitive]
    seeds = range(options.seed, options.seed + options.seeds)
    try:
        for fault, primitive, seed in itertools.product(faults, primitives, seeds):
            name = f"{primitive} × {fault}" + (f", seed {seed}" if len(seeds) > 1 else "")
            print(f"[{time.monotonic() - began:4.0f} s] {name}", file=sys.stderr)
            result = results[name] = run_cell(fault, primitive, seed, options)
            print(f"  {verdict(result)}", *result.problems, sep="\n  ", file=sys.stderr)
    finally:
        print_table(results)
    is_covered = report_coverage(results.values())
    failed = sum(bool(result.problems) for result in results.values())
    skipped = sum(bool(result.skipped) for result in results.values())
    passed = len(results) - failed - skipped
    print(
        f"{passed} passed, {failed} failed, {skipped} skipped in {time.monotonic() - began:.0f} s; "
        f"ROUNDS={options.rounds} SEED={options.seed}."
    )
    return 0 if passed and is_covered and not failed else 1


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
