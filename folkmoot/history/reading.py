"""Loads recorded history files, and groups their calls by resource."""

from __future__ import annotations

import json
from collections import Counter, defaultdict
from collections.abc import Iterable
from functools import partial
from pathlib import Path
from typing import Any

import attrs

from folkmoot.core.errors import UsageError
from folkmoot.core.protocol.choice import NUMBER_MAX
from folkmoot.core.protocol.joint_fence import grants_in
from folkmoot.history.calls import DELETED, FENCED, NEVER, UNKNOWN, Call, Digest, Resource, Session
from folkmoot.history.recorder import FORMAT

LINE_BYTES_MAX = 128 << 20
"""Eight times the largest frame that a cluster can be configured to accept."""
Line = dict[str, Any]
MALFORMED = (ValueError, TypeError, LookupError, AttributeError, ArithmeticError, RecursionError)
"""The exceptions that malformed history data can raise, here and in the models."""
_CLAIMS = (
    *("acquire", "campaign", "take", "folkmoot_take"),
    *("fire", "folkmoot_fire", "folkmoot_fire_requested"),
)
_REQUEST_AT = {
    **dict.fromkeys((*_CLAIMS, "wait", "wait_for", "enter", "leave"), 0),
    **dict.fromkeys(("enqueue", "folkmoot_enqueue", "folkmoot_wait_for_job", "folkmoot_join"), 0),
    **dict.fromkeys(("consume", "resume"), 1),
}
"""For each command that may wait, the position of the request number among its arguments. The event
that ends the wait carries the same number.
"""


@attrs.define
class _Cluster:
    resources: dict[tuple[str, str], Resource] = attrs.field(factory=dict)
    by_id: dict[int, Resource] = attrs.field(factory=dict)
    sessions: dict[int, Session] = attrs.field(factory=dict)
    leases: dict[int, Session] = attrs.field(factory=dict)
    """The leases by number. They are separate from `sessions`, as they may predate the
    recording.
    """
    fenced: list[tuple[Call, int, int]] = attrs.field(factory=list)
    """Commands, each with the resource id and the token of its fence."""

    def resource(self, type_name: str, name: str) -> Resource:
        if (type_name, name) not in self.resources:
            self.resources[type_name, name] = Resource(str(type_name), str(name))
        return self.resources[type_name, name]

    def finish(self) -> list[Resource]:
        """Add deletions and fenced commands to the resources that they refer to, and return the
        resources that have calls.
        """
        directory = self.resource("", "")
        for call in directory.effective("take_over"):
            call.session.took_over_at = min(call.session.took_over_at, call.index)
        for call in directory.effective("delete"):
            is_deferred = type(call.output) is int
            if not is_deferred and (resource := self.by_id.get(call.arg(0))):
                resource.calls.append(attrs.evolve(call, name=DELETED, args=()))
        for call, resource_id, token in self.fenced:
            if call.is_answered and not call.error and (resource := self.by_id.get(resource_id)):
                index = call.index - call.step  # fences are checked before the transaction runs
                fenced = attrs.evolve(call, name=FENCED, args=(token,), index=index, step=0)
                resource.calls.append(fenced)
        self._mark_provisional()
        self._mark_new()
        self._move_reads_out_of_transactions()
        return [one for one in self.resources.values() if one is not directory and one.calls]

    def _mark_provisional(self) -> None:
        """Mark the grants that the cluster may have taken back
        (core/state/sessions/provisional.py).
        """
        confirmed = {
            (self.by_id.get(resource_id), token)
            for call, resource_id, token in self.fenced
            if call.name == "confirm_grant" and call.is_answered and not call.error
        }
        claims = [
            (resource, call)
            for resource in self.resources.values()
            for call in resource.effective(*_CLAIMS, "consume", "resume")
        ]
        waiting_transactions = {
            call.index - call.step
            for _, call in claims
            if call.step and call.output == 0 and call.arg(0, 0) > NUMBER_MAX
        }
        for resource, call in claims:
            if (event := call.event) and event.is_provisional:
                event.is_provisional = (resource, event.output[0]) not in confirmed
                call.is_provisional = event.is_provisional
            elif call.step and call.output and call.index - call.step in waiting_transactions:
                call.is_provisional = (resource, call.output) not in confirmed

    def _mark_new(self) -> None:
        # The ID of a session or resource is the log index of the entry that created it.
        beginning = min(self.sessions, default=NEVER)
        first_ids = {self.by_id[number]: number for number in sorted(self.by_id, reverse=True)}
        for resource in self.resources.values():
            made_at = first_ids.get(resource, 0)
            # A recent ID does not prove that the name is new. Clients may have seen an older
            # resource, which then became empty and was recreated under this ID.
            calls = (*resource.calls, *resource.pages)
            earlier = (call for call in calls if call.is_answered and call.index < made_at)
            resource.is_new = made_at > beginning and not any(
                _has_content(c.output) for c in earlier
            )

    def _move_reads_out_of_transactions(self) -> None:
        """Move each read whose index is inside a transaction to the transaction's last index.

        Transactions are atomic, so such a read must have seen all of the transaction's commands.
        """
        calls = [call for resource in self.resources.values() for call in resource.calls]
        mid_transaction = {call.index - 1 for call in calls if call.step > 1 and not call.error}
        for call in calls:
            while call.is_read and call.index in mid_transaction:
                call.index += 1


def _has_content(output: Any) -> bool:
    if type(output) is tuple:
        return any(map(_has_content, output))
    return output not in (None, 0) and type(output) is not dict


@attrs.define
class _Client:
    name: str
    cluster: _Cluster
    clock_offset: int
    unanswered: dict[int, tuple[Call, Resource]] = attrs.field(factory=dict)
    requests: dict[tuple[Resource, int], Call] = attrs.field(factory=dict)
    lease_requests: dict[tuple[Resource, int], list[Call]] = attrs.field(factory=dict)
    """Like `requests`, but for leases, which use one request number for many calls."""
    transactions: dict[Resource, int] = attrs.field(factory=dict)
    """For each resource, the client's latest transaction that included a command for it."""


@attrs.frozen
class History:
    """The recorded calls, grouped by cluster and resource, with notes about the recording."""

    clusters: dict[str, list[Resource]]
    notes: list[str]

    @property
    def resources(self) -> list[Resource]:
        """The resources of all recorded clusters."""
        return [one for resources in self.clusters.values() for one in resources]


def read(paths: Iterable[Path], skew_s: float | None = None) -> History:
    """Read the history files of one run.

    Args:
        paths: The files written through `FOLKMOOT_HISTORY`.
        skew_s: The maximum clock difference between hosts, in seconds.

    Returns:
        The combined history.

    Raises:
        UsageError: A file is invalid. The message gives the line.
    """
    reader = _Reader(skew_s)
    for path in paths:
        try:
            with path.open("rb") as file:
                lines = iter(partial(file.readline, LINE_BYTES_MAX + 1), b"")
                for number, text in enumerate(lines, 1):
                    reader.take(text, f"{path}:{number}")
        except OSError as error:
            raise UsageError(f"{path}: {error.strerror}; name a recorded history") from None
    return reader.finish()


class _Reader:
    def __init__(self, skew_s: float | None) -> None:
        self._skew_ns = None if skew_s is None else round(skew_s * 1e9)
        self._clusters: defaultdict[str, _Cluster] = defaultdict(_Cluster)
        self._clients: dict[str, _Client] = {}
        self._names: Counter[str] = Counter()
        self._clock_offsets: dict[str, int] = {}
        self._stopped_at = NEVER
        self._sequential_reads = 0
        self._notes: list[str] = []

    def take(self, text: bytes, place: str) -> None:
        if len(text) > LINE_BYTES_MAX:
            raise UsageError(
                f"{place} is longer than the limit of {LINE_BYTES_MAX >> 20} MiB for a line: give "
                "files that were recorded with FOLKMOOT_HISTORY"
            )
        try:
            if text.strip():
                self._take(_decode(text.decode()), place)
        except MALFORMED as error:
            if text.endswith(b"\n") or not self._clients:
                raise UsageError(
                    f"{place} is no line of a history ({type(error).__name__}: {error}): "
                    "give whole files that were recorded with FOLKMOOT_HISTORY"
                ) from None
            self._notes.append(f"{place} is cut off, and was left out")

    def finish(self) -> History:
        history = History({name: one.finish() for name, one in self._clusters.items()}, self._notes)
        if self._stopped_at != NEVER:
            self._notes.append("a file became full: what happened after that was left out")
            for resource in history.resources:
                _cut(resource, self._stopped_at)
        if self._sequential_reads:
            count = self._sequential_reads
            self._notes.append(f"{count:,} sequential reads were left out: they may be stale")
        if len(self._clusters) > 1:
            self._notes.append(
                f"{len(self._clusters)} different clusters were checked, each by itself. If you "
                "ran only one, it has LOST ITS DATA or was restored: that makes it a new one"
            )
        return history

    def _take(self, line: Line, place: str) -> None:
        if line["kind"] == "client":
            self._introduce(line, place)
            return
        client = self._clients[line["client"]]
        earliest = int(line["began" if "began" in line else "time"]) + client.clock_offset
        latest = int(line["time"]) + client.clock_offset + (self._skew_ns or 0)
        match line["kind"]:
            case "call":
                _command(client, line, _listed(client, line, earliest, place))
            case "return":
                _answer(client, line, latest)
            case "read" if line["consistency"] == "sequential":
                if (line["type"], line["input"][0]) == ("topic", "read"):
                    page = _call(client, line, earliest, place)
                    _resource(client, line).pages.append(page)
                    _read(client, line, page, latest)
                else:
                    self._sequential_reads += 1
            case "read":
                _read(client, line, _listed(client, line, earliest, place), latest)
            case "event":
                _event(client, line, latest)
            case "stopped":
                self._stopped_at = min(self._stopped_at, earliest)
            case other:
                raise ValueError(f"{other!r} is not a known kind of line")

    def _introduce(self, line: Line, place: str) -> None:
        if line["format"] != FORMAT:
            raise UsageError(
                f"{place} has format {line['format']!r}, not {FORMAT}: "
                "check it with the release that recorded it"
            )
        if line["client"] in self._clients:
            raise UsageError(f"{place} repeats what was read before: give each file once")
        offset = self._clock_offsets.setdefault(line["clock"], line["unix_time"] - line["time"])
        if len(self._clock_offsets) > 1 and self._skew_ns is None:
            raise UsageError(
                f"{place} is from another machine, or from after a reboot: say by how many seconds "
                "the clocks may differ, as in --skew 0.05"
            )
        name = str(line["name"])
        self._names[name] += 1
        if self._names[name] > 1:
            name += f" ({self._names[name]})"
        self._clients[line["client"]] = _Client(name, self._clusters[line["cluster"]], offset)


def _call(client: _Client, line: Line, began: int, place: str) -> Call:
    name, *args = _frozen(line["input"])
    return Call(client.name, str(name), tuple(args), began, place=place)


def _listed(client: _Client, line: Line, began: int, place: str) -> Call:
    call = _call(client, line, began, place)
    resource, config = _resource(client, line), dict(line.get("config", {}))
    call.config = config
    resource.calls.append(call)
    if config not in resource.configs:
        resource.configs.append(config)
    return call


def _resource(client: _Client, line: Line) -> Resource:
    return client.cluster.resource(line["type"], line["resource"])


def _command(client: _Client, line: Line, call: Call) -> None:
    resource, session_id = _resource(client, line), int(line["session"])
    call.session = client.cluster.sessions.setdefault(session_id, Session(session_id))
    if "lease" in line:
        number = int(line["lease"])
        call.session = client.cluster.leases.setdefault(number, Session(number, is_lease=True))
    client.unanswered[line["id"]] = call, resource
    call.step = int(line["id"] - line.get("transaction", line["id"]))
    if call.step:
        call.is_on_draft = client.transactions.get(resource) == line["transaction"]
        client.transactions[resource] = line["transaction"]
    if "fence" in line:
        for resource_id, token in grants_in([*map(int, line["fence"])]):
            client.cluster.fenced.append((call, resource_id, token))
    if call.name in _REQUEST_AT and type(request := call.arg(_REQUEST_AT[call.name])) is int:
        if call.session.is_lease:
            client.lease_requests.setdefault((resource, request), []).append(call)
        else:
            client.requests[resource, request] = call


def _answer(client: _Client, line: Line, ended: int) -> None:
    call, resource = client.unanswered.pop(line["id"])
    if "sent" in line:
        call.args = _frozen(line["sent"])
    if "resource_id" in line:
        client.cluster.by_id[int(line["resource_id"])] = resource
    if line.get("applied", "no") != "no":
        return
    call.ended, call.index, call.output = ended, int(line["index"]), _frozen(line["output"])
    if "error" not in line:
        call.session.alive_at = max(call.session.alive_at, call.began)
    elif call.step and (call.is_on_draft or resource.type_name != "counter"):
        # The real error may describe tentative state that the failed transaction discarded.
        call.error = "not_done"
    else:
        call.error = str(line["error"])


def _read(client: _Client, line: Line, call: Call, ended: int) -> None:
    call.ended, call.index, call.output = ended, int(line["index"]), _frozen(line["output"])
    call.is_read = True
    if (line["resource"], call.name) == ("", "find") and call.output:
        name, resource_id, type_name, *_ = call.output
        client.cluster.by_id[int(resource_id)] = client.cluster.resource(type_name, name)


def _event(client: _Client, line: Line, ended: int) -> None:
    request, *answer = _frozen(line["output"])
    key, index = (_resource(client, line), request), int(line["index"])
    if call := client.requests.get(key) or _waiting(client.lease_requests.get(key, []), index):
        call.is_provisional = len(answer) > 2  # only a provisional grant has an extra field
        call.event = attrs.evolve(call, ended=ended, index=index, output=tuple(answer[:2]))
        call.event.details = tuple(answer[2:])


def _waiting(calls: list[Call], index: int) -> Call | None:
    """Return the lease's call that the event at `index` completes.

    Returns None if this client has no such call, which means that the event is for another client.
    """
    for call in reversed(calls):
        if call.is_answered and not call.error and call.index <= index:
            match call.name, call.event, call.output:
                case ("take" | "folkmoot_take", None, (0, *_)):
                    return call
                case ("campaign", None, (_, 0)) | (_, None, 0):
                    return call
            break
    return None


def _cut(resource: Resource, end: float) -> None:
    """Discard the results received from time `end` on: unrecorded calls may have affected them."""
    resource.pages = [page for page in resource.pages if page.ended < end]
    resource.calls = [call for call in resource.calls if call.began < end]
    for call in resource.calls:
        call.session.alive_at = min(call.session.alive_at, end)
        if call.event and call.event.ended >= end:
            call.event = None
        if call.ended >= end and not call.error:
            call.ended, call.output = NEVER, UNKNOWN
    resource.calls = [
        call
        for call in resource.calls
        if call.ended < end or not (call.is_read or call.error or call.name == FENCED)
    ]


def _value(fields: Line) -> Any:
    match fields:
        case {"$hex": str(text)}:
            return bytes.fromhex(text)
        case {"$digest": str(text)}:
            return Digest(text)
    return fields


def _frozen(value: Any) -> Any:
    return tuple(map(_frozen, value)) if type(value) is list else value


_decode = json.JSONDecoder(object_hook=_value).decode
