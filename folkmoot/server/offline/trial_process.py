"""Runs a trial in a child process, which the code under test may crash without harm.

The child reads a `TrialRequest` from standard input. It reports each batch before applying it, so
the parent knows where it stopped, even if it is killed. Reports travel on a private copy of the
child's standard output, and anything that the machines print goes to standard error. Each report is
a line of JSON. Both processes run the same installation, so the format is free to change.

Calls have the same time limit as on a server. The child reports the first call that seems to hang,
and exits if its parent has gone.
"""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import threading
import traceback
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import islice
from pathlib import Path
from pkgutil import resolve_name
from typing import Any, Self

import attrs

from folkmoot.core.config import Member, NodeConfig
from folkmoot.core.errors import FolkmootError, ReplayMismatch
from folkmoot.core.protocol.batch import Batch
from folkmoot.core.protocol.codec import pack, unpack
from folkmoot.core.public_names import is_ours
from folkmoot.core.replica.admin.status import BROKEN_MAX
from folkmoot.core.state.machine import Machine, Registry
from folkmoot.core.state.machine_faults import MachineFault, MachineMissing
from folkmoot.primitives import BUILTIN_MACHINES
from folkmoot.runtime.system.processes import ending
from folkmoot.server.hangs.limit import CallLimit
from folkmoot.server.offline.entries import describe_entry
from folkmoot.server.offline.machines import load_machine
from folkmoot.server.offline.member import any_member
from folkmoot.server.offline.trial import Trial, trial_on_copy
from folkmoot.server.replay import EntryFault
from folkmoot.server.storage.disk.memory import MemoryFiles

_COMMAND = (sys.executable, "-P", "-u", "-c", f"from {__name__} import _main; _main()")
_MARKER = b"folkmoot-trial\n"
"""Precedes the reports, because a `sitecustomize` module can print before the child's code runs."""


@attrs.frozen
class TrialRequest:
    """The data and the code to try."""

    config: NodeConfig
    machines: Sequence[str]
    """The custom machines, each as "module:Class"."""
    directory: Path | None = None
    """A directory to open with `any_member`, which locks it unless its server is running. If None,
    `config.data_dir` is copied without a lock, so a server can start there during the trial."""
    singly_from: int | None = None
    """From the batch that contains this index, entries are applied and reported one at a time."""

    def encode(self) -> bytes:
        """Return the request as JSON."""
        return json.dumps([*attrs.asdict(self).values()], default=os.fspath).encode()

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """Rebuild a request from the result of `encode`."""
        settings, machines, directory, singly_from = json.loads(data)
        defaults = NodeConfig()
        for name, value in settings.items():
            if isinstance(value, dict):  # a section, such as `storage`
                settings[name] = type(getattr(defaults, name))(**value)
        settings["members"] = tuple(Member(**one) for one in settings["members"])
        return cls(NodeConfig(**settings), machines, directory and Path(directory), singly_from)


@attrs.define
class TrialResult:
    """The findings of a trial. Each report from the child sets some of these fields."""

    code: int = 0
    """The child's exit status."""
    batch: int = 0
    """The first index of the last batch that was begun, or 0 if the log was not reached."""
    last: int = 0
    """The last index in the log."""
    entry: dict[str, object] | None = None
    """The entry that failed, if it is known, in the form of `describe_entry`."""
    fault: str = ""
    """The reason why the trial failed, or an empty string if it passed."""
    mark: Sequence[Any] | None = None
    """The index, resource ID and call to quarantine so that a server can pass the failure."""
    broken: dict[str, str] = attrs.field(factory=dict)
    """The names and faults of up to `BROKEN_MAX` resources that were already broken."""
    warnings: Sequence[str] = ()
    """Findings that would not stop a server, such as a different state or lost attributes."""
    error: BaseException | None = None
    """The exception that ended the trial, if any. Only its class and message are preserved."""
    is_finished: bool = False
    """Whether the child reached a verdict, instead of crashing or being killed."""


def _encode_report(fields: dict[str, Any]) -> bytes:
    if fields.get("entry"):  # its arguments can hold values that JSON lacks
        fields["entry"] = pack(fields["entry"]).hex()
    if "error" in fields:
        fields["error"] = _encode_error(fields["error"])
    return json.dumps(fields).encode() + b"\n"


def _decode_report(line: bytes) -> dict[str, Any]:
    fields: dict[str, Any] = json.loads(line)
    if fields.get("entry"):
        fields["entry"] = unpack(bytes.fromhex(fields["entry"]))
    if "error" in fields:
        fields["error"] = _decode_error(*fields["error"])
    return fields


def _encode_error(error: BaseException) -> tuple[str, list[object], str]:
    """Return an exception's class name, arguments and traceback, for the parent process.

    An application's exception class is replaced by a built-in or Folkmoot class.
    """
    trace = "".join(traceback.format_exception(error))
    if isinstance(error, FolkmootError | MachineFault):
        kind = next(filter(is_ours, type(error).__mro__))
        return f"{kind.__module__}:{kind.__qualname__}", [Exception.__str__(error)], trace
    if isinstance(error, OSError) and error.errno:
        return "builtins:OSError", [error.errno, error.strerror, str(error.filename or "")], trace
    return "builtins:RuntimeError", [f"{type(error).__name__}: {error}"], trace


def _decode_error(name: str, arguments: list[object], trace: str) -> BaseException:
    kind: type[BaseException] = resolve_name(name)
    error = kind.__new__(kind, *arguments)  # some constructors take data instead of a message
    error.__cause__ = Exception(f"in the trial's process:\n{trace}")
    return error


class TrialProcess:
    """The parent's side of a trial. Leaving the `with` block kills a child that still runs."""

    def __init__(self, request: TrialRequest) -> None:
        self._request = request

    def __enter__(self) -> Self:
        environment = {**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))}
        self._child = subprocess.Popen(  # noqa: S603 - our own program
            _COMMAND, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment
        )
        return self

    def __exit__(self, *_: object) -> None:
        with self._child:
            self._child.kill()

    def wait(
        self, warn: Callable[[str], None], on_batch: Callable[[int, int], None] | None = None
    ) -> TrialResult:
        """Return the result, or raise the error that prevented the trial, such as MachineMissing.

        `warn` is called for the first call that seems to hang. `on_batch` receives the number of
        entries applied so far, and their total.
        """
        result, first = TrialResult(), 0
        for report in self._reports():
            if hang := report.pop("hang", None):
                warn(hang)
            for name, value in report.items():
                setattr(result, name, value)
            if on_batch and "batch" in report:
                first = first or result.batch
                on_batch(result.batch - first, result.last + 1 - first)
        result.code = self._child.wait()
        if not result.is_finished:
            result.fault = f"the process that replayed it {ending(result.code)}"
        elif result.error and not result.fault:
            raise result.error
        return result

    def _reports(self) -> Iterator[dict[str, Any]]:
        """Send the request, and yield the child's reports until it ends."""
        requests, reports = self._child.stdin, self._child.stdout
        assert requests is not None
        assert reports is not None
        with suppress(OSError), requests:  # the child may have died already
            requests.write(self._request.encode())
        for line in reports:
            if line.endswith(_MARKER):
                break
        for line in reports:
            if line.endswith(b"\n"):  # a crash can truncate the last report
                yield _decode_report(line)


# -- the child -------------------------------------------------------------------------------------


class _ReportPipe:
    """Takes over standard output for reports. The hang watcher's thread sends them too."""

    def __init__(self) -> None:
        self._file = os.fdopen(os.dup(1), "wb")
        os.dup2(2, 1)
        self._file.write(_MARKER)
        self._lock = threading.Lock()
        self._has_warned = False

    def send(self, **fields: object) -> None:
        """Send a report, or exit if the parent has gone. An empty report only checks for that."""
        try:
            with self._lock:
                self._file.write(_encode_report(fields))
                self._file.flush()
        except OSError:
            os._exit(1)

    def warn_once(self, hang: str) -> None:
        if not self._has_warned:
            self._has_warned = True
            self.send(hang=hang)


def _main() -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # the parent handles Ctrl-C, and kills the child
    pipe = _ReportPipe()
    request = TrialRequest.decode(sys.stdin.buffer.read())
    try:
        with CallLimit(request.config.machine_timeout_s, pipe.warn_once, pipe.send) as limit:
            limit.code.expect(request.machines)
            machines = [load_machine(name) for name in request.machines]
            limit.code.add(machines)
            run_and_report(request, machines, pipe.send)
    except Exception as error:  # noqa: BLE001 - the parent raises it
        pipe.send(error=error)
    pipe.send(is_finished=True)
    os._exit(0)  # without waiting for any threads that the application has started


def run_and_report(
    request: TrialRequest, machines: Sequence[type[Machine]], send: Callable[..., None]
) -> bool:
    """Run a trial in this process, and return whether it passed.

    `send` receives fields of `TrialResult` as keyword arguments.
    """
    with _prepared(request, machines) as trial:
        try:
            for batch in trial.steps(request.singly_from):
                if batch is None:
                    send(broken=_broken_resources(trial), entry=None, mark=None)
                    continue
                send(batch=batch.first_index, last=trial.last_index)
                if request.singly_from:
                    send(**_entry_report(trial, batch, batch.first_index))
        except ReplayMismatch as error:
            send(entry=None, mark=None, fault=f"{type(error).__name__}: {error}", error=error)
            return False
        except (EntryFault, MachineFault) as error:
            cause: BaseException = error
            if isinstance(error, EntryFault):
                send(**_entry_report(trial, error.batch, error.index))
                cause = error.__cause__ or error
            if isinstance(cause, MachineMissing):
                raise cause from error
            known = getattr(cause, "fault", None)
            send(
                mark=known and known.pack(),
                fault=f"{type(cause).__name__}: {cause}",
                error=cause,
            )
            return False
        if trial.warnings:
            send(warnings=trial.warnings)
    return True


@contextmanager
def _prepared(request: TrialRequest, machines: Sequence[type[Machine]]) -> Iterator[Trial]:
    if request.directory is None:
        yield trial_on_copy(request.config, Registry.of([*BUILTIN_MACHINES, *machines]))
    else:
        with any_member(request.config, request.directory, machines, MemoryFiles()) as member:
            yield Trial(member.store, member.config, member.registry)


def _broken_resources(trial: Trial) -> dict[str, str]:
    broken = islice(trial.state.directory.broken.values(), BROKEN_MAX)
    return {one.name: str(one.fault) for one in broken}


def _entry_report(trial: Trial, batch: Batch, index: int) -> dict[str, object]:
    """Describe an entry, and the call to quarantine if the child dies while applying it."""
    entry = describe_entry(batch, index, trial.state)
    resource_id = entry["resource_id"]
    mark = None if resource_id is None else [index, resource_id, repr(entry["operation"])]
    return {"entry": entry, "mark": mark}
