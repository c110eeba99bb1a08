"""Progress of long work: a bar on a terminal, else a line now and then, on stderr."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Generator
from contextlib import AbstractContextManager
from typing import IO, Any, TypeVar

from folkmoot.server import progress_report as core
from folkmoot.server.offline.reporter import Reporter, Stage
from folkmoot.server.reports.units import size

T = TypeVar("T")
SAY_S = 2.0
"""The minimum interval between progress lines when no bar is shown."""


class ProgressLine:
    """Shows one operation's progress as a bar or as periodic lines, unless `is_quiet` is set."""

    def __init__(
        self,
        what: str,
        total: int,
        *,
        unit: str = "bytes",
        file: IO[str] | None = None,
        is_quiet: bool = False,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._what = what
        self._unit = unit
        self._total = total
        self._file = file or sys.stderr
        self._is_quiet = is_quiet
        self._clock = clock
        self._printed_at = clock()
        self._bar: Any = None
        if not is_quiet and self._file.isatty() and total:
            self._bar = _bar(self._file, unit)
            self._task = self._bar.add_task(what, total=total)
            self._bar.start()

    def update(self, done: int) -> None:
        """Report the total amount of work done so far."""
        if self._bar is not None:
            self._bar.update(self._task, completed=done)
        elif not self._is_quiet and self._clock() - self._printed_at >= SAY_S:
            self._printed_at = self._clock()
            of = f" of {self._amount(self._total)}" if self._total else ""
            print(f"{self._what}: {self._amount(done)}{of}", file=self._file, flush=True)

    def finish(self, steps: Generator[int, None, T]) -> T:
        """Run a generator to its end, showing each amount that it yields. Return its result."""
        while True:
            try:
                self.update(next(steps))
            except StopIteration as end:
                result: T = end.value
                return result

    def close(self) -> None:
        """Remove the progress bar, whether or not the work is complete."""
        if self._bar is not None:
            self._bar.stop()

    def _amount(self, done: int) -> str:
        return size(done) if self._unit == "bytes" else f"{done:,} {self._unit}"


class Bars:
    """Shows a progress bar for each slow operation that a server reports, one at a time."""

    def __init__(self, file: IO[str] | None = None) -> None:
        self._file = file
        self._what = ""
        self._bar: ProgressLine | None = None

    def show(self, found: core.Progress | None) -> None:
        """Show the progress of the current operation, or remove the bar if `found` is None."""
        what = found.what if found is not None else ""
        if what != self._what:
            self.close()
            self._what = what
        if found is None or not found.total:
            return  # the total is not known yet
        if self._bar is None:
            self._bar = ProgressLine(what, found.total, unit=found.unit, file=self._file)
        self._bar.update(found.done)

    def close(self) -> None:
        """Remove the current progress bar, if there is one."""
        if self._bar is not None:
            self._bar.close()
            self._bar = None


def progress(
    options: Reporter, what: str, total: int, unit: str = "bytes"
) -> AbstractContextManager[Stage]:
    """Show the progress of a block."""
    return options.progress(what, total, unit)


def _bar(file: IO[str], unit: str) -> object:
    from rich.console import Console
    from rich.progress import (
        BarColumn,
        DownloadColumn,
        MofNCompleteColumn,
        TextColumn,
        TimeRemainingColumn,
        TransferSpeedColumn,
    )
    from rich.progress import Progress as Bar

    amounts = (DownloadColumn(binary_units=True), TransferSpeedColumn())
    return Bar(
        TextColumn("{task.description}"),
        BarColumn(),
        *(amounts if unit == "bytes" else (MofNCompleteColumn(), TextColumn(unit))),
        TimeRemainingColumn(),
        console=Console(file=file, highlight=False),
        transient=True,
    )
