"""Appends a client's calls and their results to the file named by FOLKMOOT_HISTORY.

Each iteration of the client's loop is recorded in a single write, before its frames are sent. A
killed process has therefore recorded every command that a server may have seen, and several
processes can share a file.
"""

from __future__ import annotations

import hashlib
import json
import os
import secrets
import socket
import time
from itertools import takewhile
from typing import TYPE_CHECKING, Any

import msgpack

from folkmoot.client.resource import ReadCall
from folkmoot.client.session.events import Event
from folkmoot.client.session.pipeline import Command, SentOperation
from folkmoot.core.errors import ConfigError
from folkmoot.core.protocol.lease_scope import SCOPE_FIELDS, LeaseScope
from folkmoot.history.models import MODELS
from folkmoot.runtime import loggers
from folkmoot.runtime.system import disk
from folkmoot.runtime.system.boot_id import boot_name

if TYPE_CHECKING:
    from folkmoot.client.session.effects import SessionEffects
    from folkmoot.client.session.resources import Target
    from folkmoot.client.session.session import SessionClient

logger = loggers.client

FORMAT = 1
FILE_BYTES_MAX = 1 << 30
VALUE_BYTES_MAX = 48
"""Longer values are recorded as a digest, because the models only compare values for equality."""
_ENDS_OF_WAITS = frozenset({"grant", "done"})
_DIRECTORY_CALLS = frozenset({"find", "delete", "take_over"})
"""The calls on the resource directory that the models need. Its other calls may carry secrets."""
_FIRST_ARGUMENT_ONLY = frozenset({"take_over", "nack"})
"""Commands whose later arguments are not recorded: they hold a secret or an exception's text."""


def _as_json(value: bytes) -> dict[str, str]:
    if len(value) <= VALUE_BYTES_MAX:
        return {"$hex": value.hex()}
    return {"$digest": hashlib.blake2b(value, digest_size=12).hexdigest()}


_encode = json.JSONEncoder(
    separators=(",", ":"), default=_as_json, skipkeys=True, check_circular=False
).encode


class FileRecorder:
    """Records one client's calls. A write error is logged and ends recording, but not the
    client.
    """

    def __init__(self, path: str, core: SessionClient, name: str, run_id: bytes) -> None:
        """Raises ConfigError if the file cannot be opened."""
        self._path, self._core, self._name, self._run_id = path, core, name, run_id
        self._client = secrets.token_hex(6)
        self._cluster_id = b""
        self._last_sent = 0
        """The number of the last command whose call is recorded."""
        self._lines: list[str] = []
        try:
            descriptor = disk.open_file(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT)
        except OSError as error:
            raise ConfigError(
                f"FOLKMOOT_HISTORY={path}: {error.strerror}; name a file that can be written"
            ) from None
        self._file = os.fdopen(descriptor, "ab", buffering=0)
        if os.fstat(descriptor).st_size > FILE_BYTES_MAX:
            self._stop("it is full; delete it, or name another file")

    def now(self) -> int:
        """Return the time in nanoseconds, on a clock that the processes of a machine share."""
        return time.monotonic_ns()

    def record(self, effects: SessionEffects) -> None:
        """Record one iteration of the client's loop. Call this before carrying out its effects."""
        if self._file.closed:
            return
        now, core = self.now(), self._core
        if not self._cluster_id and core.connector.addresses.cluster.id:
            self._introduce(now)
        for answered in effects.answers:
            if isinstance(answered, ReadCall):
                self._read(answered, now)
            elif isinstance(answered, Command) and answered.session_id:  # else it was never sent
                if answered.number > self._last_sent:
                    self._call(answered, now)
                self._return(answered, now)
        newest_first = reversed(core.pipeline.in_flight)
        sent = list(takewhile(lambda command: command.number > self._last_sent, newest_first))
        for command in reversed(sent):
            self._call(command, now)
            self._last_sent = command.number
        for notice in effects.notices:
            if (
                isinstance(notice, Event)
                and notice.kind in _ENDS_OF_WAITS
                and self._is_modelled(notice.target)
            ):
                what = {"output": notice.payload, "index": notice.index}
                self._add("event", now, self._where(notice.target) | what)
        if self._lines:
            self._flush()

    def close(self) -> None:
        """Stop recording, and close the file."""
        self._file.close()

    def _introduce(self, now: int) -> None:
        self._cluster_id = self._core.connector.addresses.cluster.id + self._run_id
        fields = {"format": FORMAT, "name": self._name, "cluster": self._cluster_id.hex()}
        unix_time = time.time_ns()
        self._add("client", now, fields | {"clock": _clock_name(), "unix_time": unix_time})

    def _call(self, command: Command, now: int) -> None:
        if fields := self._input(command, command.body[command.head_bytes :]):
            fields["id"], fields["session"] = command.number, command.session_id
            if command.together:
                fields["transaction"] = command.together[0].number
            self._add("call", now, fields)

    def _return(self, command: Command, now: int) -> None:
        is_directory = command.target is self._core.targets.directory
        if not is_directory or self._input(command, command.body[command.head_bytes :]):
            fields = {"id": command.number, "index": command.index, "output": command.value}
            if command.by_name and command.target.id:
                fields["resource_id"] = command.target.id
            # The client may have changed the command's arguments and resent it.
            if command.claim and command.claim.follows:
                sent = self._input(command, command.body[command.head_bytes :])
                fields["sent"] = sent and sent["input"][1:]
            if (error := command.error) is not None:
                fields["error"], fields["applied"] = error.code, error.applied
                fields["output"] = getattr(error, "data", None)
            if not self._is_modelled(command.target):
                fields["output"] = None
            self._add("return", now, fields)

    def _read(self, read: ReadCall, now: int) -> None:
        if read.error is None and (fields := self._input(read, read.body)):
            fields |= {"began": read.began, "consistency": read.consistency.name.lower()}
            has_exceptions = fields["input"][0] == "dead"
            output = read.value if self._is_modelled(read.target) and not has_exceptions else None
            self._add("read", now, fields | {"output": output, "index": read.index})

    def _input(self, operation: SentOperation, body: bytes) -> dict[str, Any] | None:
        array_header = b"\x93" if operation.fenced else b"\x92"
        name, args, *fence = msgpack.unpackb(array_header + body, strict_map_key=False)
        is_directory = operation.target is self._core.targets.directory
        if is_directory and name not in _DIRECTORY_CALLS and not fence:
            return None
        if name in _FIRST_ARGUMENT_ONLY:
            args = args[:1]
        fields = self._where(operation.target)
        is_modelled = self._is_modelled(operation.target)
        fields["input"] = [name, *args] if is_modelled else [name]
        if is_modelled and operation.arguments:
            fields["config"] = operation.arguments
        if fence:
            fields |= _scope(fence[0])
        return fields

    def _is_modelled(self, target: Target) -> bool:
        """Return whether the models need the target's arguments and results (not for custom
        types).
        """
        return target.type_name in MODELS or target is self._core.targets.directory

    def _where(self, target: Target) -> dict[str, Any]:
        if target is self._core.targets.directory:
            return {"type": "", "resource": ""}
        return {"type": target.type_name, "resource": target.name}

    def _add(self, kind: str, now: int, fields: dict[str, Any]) -> None:
        rest = _encode(fields)[1:]
        self._lines.append(f'{{"kind":"{kind}","client":"{self._client}","time":{now},{rest}\n')

    def _flush(self) -> None:
        try:
            self._write()
            if not self._file.seekable() or self._file.tell() < FILE_BYTES_MAX:
                return
            why = f"it has reached {FILE_BYTES_MAX:,} bytes"
            self._add("stopped", self.now(), {"why": why})
            self._write()
        except OSError as error:
            why = f"{error}; it is incomplete, so a check of it may raise false alarms"
        self._stop(why)

    def _stop(self, why: str) -> None:
        logger.error("no more is recorded in %s: %s", self._path, why)
        self.close()

    def _write(self) -> None:
        data, self._lines = "".join(self._lines).encode(), []
        if self._file.write(data) != len(data):
            raise OSError("the disk is full")


def _scope(fields: list[Any]) -> dict[str, Any]:
    """Return an operation's fence and the number of its lease, but never the lease's secret."""
    if len(fields) != SCOPE_FIELDS:
        return {"fence": fields}
    scope = LeaseScope(*fields)
    if scope.fence_resource is None:
        return {"lease": scope.lease}
    return {"lease": scope.lease, "fence": [scope.fence_resource, scope.fence_token]}


def _clock_name() -> str:
    """Return an ID for the monotonic clock, which is per boot and shared by a host's containers."""
    return boot_name() or socket.gethostname()
