"""`folkmoot log check`: which entry stops a member, found by replaying its log in a process apart.

That process may end in any way: by an error, by the kernel for want of memory, by a crash of the
interpreter. So it says on a pipe how far it is, before each batch. Where it ends without a word, it
is begun once more, and goes through that batch entry by entry, saying each before it is applied.

    this process                             the one that replays
       | ---- starts: log check DIR ----------> |
       | <--- {"batch": 1201, "last": 1500} --- |
       |                                        X  ended by SIGKILL
       | ---- starts: the same, from 1201 on -> |
       | <--- {"entry": {"index": 1201, ...}} - |
       | <--- {"entry": {"index": 1202, ...}} - |
       |                                        X  so it is entry 1202
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Sequence
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Any

import attrs

from folkmoot.cli.common.exits import ExitCode
from folkmoot.cli.common.progress_bar import Bars
from folkmoot.cli.local.processes import ending
from folkmoot.cli.storage.log_entries import entry_row
from folkmoot.cli.storage.offline import StoppedMember, any_member
from folkmoot.core.replica.admin.status import BROKEN_MAX
from folkmoot.core.server.progress_report import Progress
from folkmoot.core.server.replay import EntryFault
from folkmoot.core.server.trial import Trial
from folkmoot.core.state.machine_faults import MachineFault, MachineMissing
from folkmoot.core.storage.memory import MemoryFiles

if TYPE_CHECKING:
    from folkmoot.cli.common.options import Options
    from folkmoot.core.state.machine import Machine

_CHECK = (sys.executable, "-P", "-m", "folkmoot.cli", "log", "check")


# -- the process that replays ----------------------------------------------------------------------


def replay_aloud(
    options: Options, directory: Path, machines: Sequence[type[Machine]], singly_from: int
) -> int:
    """Replay the log, and say on standard output how far it is.

    From the batch with the entry `singly_from` on (0: nowhere) it goes entry by entry.
    """
    with any_member(options, directory, machines, MemoryFiles()) as member:
        try:
            _replay(member, singly_from)
        except (EntryFault, MachineFault) as error:
            cause = error.__cause__ if isinstance(error, EntryFault) else error
            if isinstance(cause, MachineMissing):
                raise cause from error
            known = getattr(cause, "fault", None)
            _say(mark=known and known.pack(), fault=f"{type(cause).__name__}: {cause}")
            return ExitCode.INTERNAL
    return ExitCode.OK


def _replay(member: StoppedMember, singly_from: int) -> None:
    replay, last = Trial(member.store, member.config, member.registry), member.store.last_index
    for _ in replay.restore():
        pass
    try:
        for batch in replay.apply(singly_from or None):
            _say(batch=batch.first_index, last=last)
            if singly_from:
                _say_entry(entry_row(batch, batch.first_index, replay.state))
    except EntryFault as error:
        _say_entry(entry_row(error.batch, error.index, replay.state))
        raise
    broken = islice(replay.state.directory.broken.values(), BROKEN_MAX)
    _say(broken={one.name: str(one.fault) for one in broken}, entry=None, mark=None)
    replay.save_and_restore()


def _say_entry(row: dict[str, object]) -> None:
    """Say which entry it is; and what to mark, should this process end at it without a word."""
    resource_id = row["resource_id"]
    mark = None if resource_id is None else [row["index"], resource_id, repr(row["operation"])]
    _say(entry=row, mark=mark)


def _say(**message: object) -> None:
    from folkmoot.cli.common.output import to_json

    print(to_json(message), flush=True)


# -- the process that watches it -------------------------------------------------------------------


@attrs.define
class Heard:
    """The output of the process that replays, and how it ended."""

    code: int = 0
    batch: int = 0
    """First entry of the batch that it came to last; 0: it never came to the log."""
    last: int = 0
    """The log's last entry."""
    entry: dict[str, object] | None = None
    """The one that it came to last, if it went entry by entry, or that raised an error."""
    fault: str = ""
    """Why it could not go on."""
    mark: Sequence[Any] | None = None
    """What to mark as broken, so that a server can: entry, resource, call."""
    broken: dict[str, str] = attrs.field(factory=dict)
    """The first resources that are broken at the end, and why."""


def find_fault(options: Options, directory: Path, more: Sequence[str]) -> Heard:
    """Replay the log in a process of its own; and once more, where that ends without a word.

    `more` are arguments of the command that it gets as well.
    """
    heard = _listen(options, directory, 0, more)
    if heard.code < 0 and heard.batch:
        ended = ending(heard.code)
        heard = _listen(options, directory, heard.batch, more)
        if heard.code == ExitCode.OK:
            options.notice(
                f"the first attempt {ended}, but the second was not: this host may be low on memory"
            )
    if heard.code < 0:
        heard.fault = f"the process that replayed it {ending(heard.code)}"
    return heard


def _listen(options: Options, directory: Path, singly_from: int, more: Sequence[str]) -> Heard:
    command = [*_CHECK, str(directory), "--singly-from", str(singly_from), *more]
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))}
    heard, bars, first = Heard(), Bars(), 0
    with subprocess.Popen(  # noqa: S603 - our own program
        command, stdout=subprocess.PIPE, env=environment
    ) as process:
        assert process.stdout is not None
        try:
            for line in process.stdout:
                for name, value in json.loads(line).items():
                    setattr(heard, name, value)
                first = first or heard.batch
                if not options.json:
                    done, total = heard.batch - first, heard.last + 1 - first
                    bars.show(Progress("applying the log", done, total, "entries"))
        except BaseException:
            process.kill()
            raise
        finally:
            bars.close()
    heard.code = process.returncode
    return heard
