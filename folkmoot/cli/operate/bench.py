"""`folkmoot bench`: a quick estimate of a cluster's throughput and latency.

It writes and reads a map from one process and one event loop. For a comparison with other systems
under equal settings, run `make bench` in the repository.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any

import attrs
import click

from folkmoot.cli.common.argument_types import Number, Size, Whole
from folkmoot.cli.common.exits import ExitCode
from folkmoot.cli.common.options import CliCommand, Options

if TYPE_CHECKING:
    from folkmoot.api.cluster import Cluster

MAP = "folkmoot-bench"
KEYS = 1000

COLUMNS = {
    "workload": "workload",
    "operations": "operations",
    "per_second": "per second",
    "p50_ms": "p50 ms",
    "p99_ms": "p99 ms",
    "errors": "errors",
}


@click.command(cls=CliCommand)
@click.option(
    "--seconds",
    type=Number(min=0.1, max=600),
    default=3.0,
    metavar="SECONDS",
    help="Duration of each workload.  [default 3]",
)
@click.option(
    "--tasks",
    type=Whole(1, 10_000),
    default=64,
    metavar="N",
    help="Concurrent operations.  [default 64]",
)
@click.option(
    "--bytes",
    "size_bytes",
    type=Size(0, 100_000),
    default=100,
    metavar="N",
    help="Value size in bytes.  [default 100]",
)
@click.pass_obj
def bench(options: Options, seconds: float, tasks: int, size_bytes: int) -> int:
    """Measure read and write throughput and latency.

    Reads are linearizable. The benchmark writes 1000 keys to the map "folkmoot-bench" and
    deletes the map afterwards.
    """
    import anyio

    from folkmoot.cli.common.connect import with_cluster

    async def use(cluster: Cluster) -> int:
        values = cluster.map(MAP, codec="bytes")
        content = bytes(size_bytes)
        workloads: list[tuple[str, int, Callable[[int], Awaitable[object]]]] = [
            ("write, one at a time", 1, lambda i: values.set(f"key-{i % KEYS}", content)),
            (f"write, {tasks} at once", tasks, lambda i: values.set(f"key-{i % KEYS}", content)),
            ("read, one at a time", 1, lambda i: values.get(f"key-{i % KEYS}")),
            (f"read, {tasks} at once", tasks, lambda i: values.get(f"key-{i % KEYS}")),
        ]
        rows = []
        try:
            with progress(options, len(workloads) * seconds) as advance:
                for name, count, operation in workloads:
                    run = await measure(operation, count, seconds, advance)
                    rows.append({"workload": name, **run.row()})
        finally:
            with anyio.move_on_after(options.timeout, shield=True):
                await cluster.delete(MAP)
        options.out.table(rows, COLUMNS, right=set(COLUMNS) - {"workload"})
        return ExitCode.REFUSED if any(row["errors"] for row in rows) else ExitCode.OK

    return with_cluster(options, use)


@attrs.define
class Run:
    """The measured figures of one workload."""

    elapsed_s: float = 0.0
    latencies_s: list[float] = attrs.field(factory=list)
    errors: int = 0

    def row(self) -> dict[str, object]:
        """Return the figures as a row for tables and JSON. Scripts rely on its keys."""
        found = sorted(self.latencies_s)
        return {
            "operations": len(found),
            "per_second": round(len(found) / self.elapsed_s) if self.elapsed_s else 0,
            "p50_ms": percentile_ms(found, 0.50),
            "p99_ms": percentile_ms(found, 0.99),
            "errors": self.errors,
        }


def percentile_ms(ordered_s: list[float], part: float) -> float | None:
    """Return the nearest-rank quantile `part` (0 to 1) of sorted latencies, in milliseconds."""
    if not ordered_s:
        return None
    rank = max(0, math.ceil(part * len(ordered_s)) - 1)
    return round(ordered_s[rank] * 1000, 3)


async def measure(
    operation: Callable[[int], Awaitable[object]],
    tasks: int,
    seconds: float,
    advance: Callable[[float], None],
) -> Run:
    """Repeat `operation` in `tasks` tasks for `seconds`. Failures are counted but not timed."""
    import anyio

    from folkmoot.core.errors import FolkmootError

    run = Run()
    begun = anyio.current_time()
    until = begun + seconds
    number = 0

    async def worker() -> None:
        nonlocal number
        while (issued := anyio.current_time()) < until:
            number += 1
            try:
                await operation(number)
                run.latencies_s.append(anyio.current_time() - issued)
            except FolkmootError:
                run.errors += 1

    async def show() -> None:
        last = begun
        while True:
            await anyio.sleep(0.1)
            now = min(anyio.current_time(), until)
            advance(now - last)
            last = now

    async with anyio.create_task_group() as group:
        group.start_soon(show)
        async with anyio.create_task_group() as workers:
            for _ in range(tasks):
                workers.start_soon(worker)
        group.cancel_scope.cancel()
    run.elapsed_s = anyio.current_time() - begun
    return run


def progress(options: Options, total_s: float) -> Any:
    """Return a context that yields a function to advance a progress bar, shown on terminals."""
    import contextlib
    import sys

    @contextlib.contextmanager
    def bar() -> Any:
        if options.json or not (sys.stderr.isatty() and options.out.is_terminal):
            yield lambda seconds: None
            return
        from rich.console import Console
        from rich.progress import Progress

        console = Console(stderr=True, no_color=not options.out.use_colour)
        with Progress(console=console, transient=True) as shown:
            task = shown.add_task("measuring", total=total_s)
            yield lambda seconds: shown.advance(task, seconds)

    return bar()
