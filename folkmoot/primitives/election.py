"""Election: one leader among many candidates, by priority and then first come, first served.

WHAT IT PROMISES. At any index of the log at most one candidate leads, and each reign has a fencing
token above all before it. A reign ends by resignation, by an operator's eviction, or with its
session, and in that same entry the first candidate in the queue leads (or soon, where the session
had thousands of resources open). Candidacies are part of the
replicated state: listed in order, and withdrawn by cancellation, by timeout (on log time), or with
their session. A newcomer of higher priority passes those who wait and never deposes the leader.

GUARDED CODE. What runs "while leader" (`lead`, `run`) is cancelled before the cluster can elect a
candidate of another session; then LeadershipLost is raised. A transfer and `resign` are orderly as
well: the leader's code is cancelled first, and the leadership passes when it has ended. Only an
eviction does not wait, which is what it is for.

WHAT IT DOES NOT. What a leader has sent elsewhere may arrive after its reign. Pass the token on;
this toolkit's own writes take `fence=term`.

The machine behind it is in `election_machine.py`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Generic, TypeVar, Unpack

import anyio
import attrs

from folkmoot.core.client.resource import Operation
from folkmoot.core.errors import (
    PASSING,
    ElectionTimeout,
    FolkmootError,
    LeadershipLost,
    NotHeld,
    OutcomeUnknown,
    SessionExpired,
    UsageError,
)
from folkmoot.core.types import Duration, integer
from folkmoot.core.usage_hints import instead
from folkmoot.primitives._acquire import claims_of
from folkmoot.primitives._guarded_grant import (
    Ending,
    Grant,
    Guarded,
    Holding,
    call_with,
    check_function,
)
from folkmoot.primitives._held import held_words
from folkmoot.primitives._options import Budget, ReadOptions
from folkmoot.primitives._proxy import Proxy
from folkmoot.primitives._values import Codec, CodecName, Values
from folkmoot.primitives._watch import BUFFER_EVENTS, Resync, Watch
from folkmoot.primitives.election_machine import (
    CANDIDATES,
    ElectionMachine,
    ElectionState,
    Reign,
    Waiting,
)

if TYPE_CHECKING:
    from folkmoot.core.client.client import ResourceHandle

V = TypeVar("V")
R = TypeVar("R")

_RETRY_S = 0.5
"""Pause of `run` where the cluster is overloaded."""
_RELEASE_S = 2.0
"""So long `resign` waits for the release of a term that guards no body."""


@attrs.frozen
class Leader(Generic[V]):
    """A leader, present or past."""

    token: int
    """The reign's fencing token."""
    value: V | None
    """What it proclaims of itself; None: nothing."""
    since: float
    """Log time in seconds at which the reign began."""
    session: int
    client: str
    """The name of the session's client."""
    number: int
    """Its number as a candidate."""


@attrs.frozen
class Candidate(Generic[V]):
    """A candidate that waits to lead."""

    number: int
    """Names the candidacy: for promote, transfer_to, evict and resign."""
    value: V | None
    priority: int
    since: float
    """Log time in seconds."""
    session: int
    client: str


@attrs.frozen
class ElectionDescription(Generic[V]):
    """An election's leader and candidates, for operators."""

    leader: Leader[V] | None
    candidates: tuple[Candidate[V], ...]
    """Who waits, in order: the first CANDIDATES_LISTED_MAX of them."""
    waiting: int
    """How many wait."""
    time: float
    """Log time of the last entry, in seconds. While there are no writes, that is some seconds ago.
    """


@attrs.frozen
class Elected(Generic[V]):
    """A reign began."""

    leader: Leader[V]
    revision: int


@attrs.frozen
class Proclaimed(Generic[V]):
    """The leader changed its value."""

    leader: Leader[V]
    revision: int


@attrs.frozen
class Vacant:
    """A reign ended. If a candidate waits, the next one begins in the same entry."""

    token: int
    cause: str
    """"resigned", "evicted" or "expired"."""
    revision: int


@attrs.frozen
class CandidateJoined(Generic[V]):
    """A candidate waits to lead."""

    candidate: Candidate[V]
    revision: int


@attrs.frozen
class CandidateLeft:
    """A candidate waits no longer: it leads, or has given up, or is gone."""

    candidate: int
    """Its number."""
    revision: int


CandidateChange = CandidateJoined[V] | CandidateLeft | Resync[tuple[Candidate[V], ...]]
ElectionChange = Elected[V] | Proclaimed[V] | Vacant | Resync[Leader[V] | None]


def _token(answer: list[int]) -> int:
    return answer[1] if answer else 0


_WORDS = held_words("leadership of", LeadershipLost, ElectionTimeout, _token)


class Term(Grant, Generic[V]):
    """A reign: `token`, `fence`, `check()`, `proclaim(value)`, `resign()`."""

    def __init__(self, holding: Holding, values: Values[V]) -> None:
        super().__init__(holding)
        self._values = values

    @property
    def number(self) -> int:
        """The leader's number as a candidate."""
        return int(self._holding.answer[0])

    async def proclaim(self, value: V | None, *, timeout: Duration | None = None) -> int:
        """Change what the leader says of itself; return the revision. Watches hear Proclaimed.

        Raises NotHeld (not applied) once the reign has ended.
        """
        data = _encode(self._values, value)
        resource = self._holding.resource
        return await resource.command(ElectionMachine.proclaim, self.token, data, timeout=timeout)

    async def resign(self) -> None:
        """End the reign now, as `release` does: the rest of the body is not guarded any more."""
        await self.release()


@instead(
    {
        "with": "async with election.lead() as term:",
        "async with": "async with election.lead() as term:",
        "await": "async with election.lead() as term:",
        "campaign": "async with election.lead() as term:",
        "is_leader": "term.held",
        "release": "await term.resign()",
    }
)
class Election(Proxy, Generic[V]):
    """An election that candidates in any process take part in.

    Making one does no I/O, and one object serves any number of tasks. A candidate's value is what
    others see of it: an address, say. None, and no bytes at all, mean that it says nothing.

    Any operation may raise ResourceDeleted, ResourceTypeError and ClosedError (not applied), and,
    when the session is lost, SessionExpired (not applied) or OutcomeUnknown (perhaps applied).
    """

    _waits_by = ("acquire",)

    def __init__(
        self,
        resource: ResourceHandle,
        type: type[V] | Any = None,
        *,
        codec: CodecName | Codec[V] = "msgpack",
    ) -> None:
        super().__init__(resource)
        self._claims = claims_of(resource)
        self._values: Values[V] = Values(
            type,
            codec,
            bytes_max=lambda: resource.client.limits.value_bytes_max,
            where=f"election {resource.name!r}",
        )

    def lead(
        self, *, value: V | None = None, priority: int = 0, timeout: Duration | None = None
    ) -> Guarded[Term[V]]:
        """Lead around a body: `async with election.lead(value="me") as term`.

        Entering waits until elected, at most for `timeout` (0: not for others). The body is
        cancelled when the leadership is lost, and LeadershipLost is raised in any case. A body that
        ends by itself, or by an error of its own, resigns.

        Cancelled, the candidacy is withdrawn, and a reign that began meanwhile is over. Entering
        raises ElectionTimeout (withdrawn), Unavailable (withdrawn) where with a timeout of 0 the
        cluster could not be asked, LeadershipLost where the candidacy was evicted, UsageError where
        this task leads or waits already, and SessionExpired (withdrawn).
        """
        return Guarded(
            lambda: self.acquire(value=value, priority=priority, timeout=timeout),
            f"{self!r}.lead()",
        )

    async def acquire(
        self, *, value: V | None = None, priority: int = 0, timeout: Duration | None = None
    ) -> Term[V]:
        """Wait until elected; return the term. Prefer `lead`: this guards no code, and it is up to
        you to call `term.resign()`, or to enter the term.

        Raises as entering `lead` does.
        """
        data = _encode(self._values, value)
        holding = Holding(self._resource, self._claims, _WORDS)
        resource, rank = self._resource, integer(priority, "priority")
        await self._claims.obtain(
            holding,
            timeout,
            lambda ms: resource.send(ElectionMachine.campaign, holding.request, data, rank, ms),
        )
        return Term(holding, self._values)

    async def run(
        self,
        function: Callable[[Term[V]], Awaitable[R]],
        *,
        value: V | None = None,
        priority: int = 0,
    ) -> R:
        """Campaign for ever, and call `function(term)` whenever elected; return what it returns.

        Deposed, the call is cancelled, and the campaign goes on at the end of the queue: also after
        `resign`, an eviction, the loss of a session, an outage and a full disk. What the function
        raises ends it, unless that is the loss of the leadership or of what was going on at that
        moment.
        """
        check_function(function)
        while True:
            term: Term[V] | None = None
            try:
                async with self.lead(value=value, priority=priority) as term:
                    return await call_with(function, term)
            except (LeadershipLost, SessionExpired, OutcomeUnknown) as error:
                if term is None:
                    continue  # evicted, or the session was lost, while it waited
                if term.is_over_by(error) and _is_of_the_loss(error.__cause__):
                    continue
                raise
            except PASSING:
                if term is not None:
                    raise
            await anyio.sleep(_RETRY_S)

    async def leader(self, **options: Unpack[ReadOptions]) -> Leader[V] | None:
        """Return who leads, or None."""
        found, _ = await self._read(ElectionMachine.leader, **options)
        return None if found is None else _leader(self._values, found)

    async def candidates(self, **options: Unpack[ReadOptions]) -> tuple[Candidate[V], ...]:
        """Return who waits to lead, in order."""
        return (await self.describe(**options)).candidates

    async def describe(self, **options: Unpack[ReadOptions]) -> ElectionDescription[V]:
        """Return who leads, who waits in which order, and since when."""
        found, _ = await self._read(ElectionMachine.describe, **options)
        leader, values = found["leader"], self._values
        return ElectionDescription(
            leader=None if leader is None else _leader(values, leader),
            candidates=tuple(_candidate(values, fields) for fields in found["candidates"]),
            waiting=found["waiting"],
            time=found["time"] / 1000,
        )

    async def resign(
        self,
        candidate: Candidate[V] | Leader[V] | int | None = None,
        *,
        timeout: Duration | None = None,
    ) -> int:
        """End a candidacy of this client, leading or waiting, or all; return how many.

        Its task gets LeadershipLost with the cause "resigned". A leader's body is cancelled, and
        the leadership passes when that has ended, which may be after this has returned.
        """
        number = None if candidate is None else _number(candidate)
        holding = self._claims.held()
        left, call = Budget(timeout), self._resource.send(ElectionMachine.resign, number, True)
        count = await call.wait(left.seconds())
        if not count or holding is None or (holding.task is not None and holding.released):
            return count  # a body goes on whose term a transaction has given back
        if holding.answer and number in (None, holding.answer[0]):
            is_unguarded = holding.task is None
            holding.revoke(Ending("resigned", call.index))  # its event comes behind the answer
            if is_unguarded:  # no body has to end first, so the next read shows it
                wait_s = _RELEASE_S if (left_s := left.seconds()) is None else left_s
                with anyio.move_on_after(min(wait_s, _RELEASE_S)), suppress(FolkmootError):
                    await holding.send_withdraw().wait()
        return count

    async def proclaim(self, value: V | None, *, timeout: Duration | None = None) -> int:
        """Change the value of the leader, who is of this client; return the revision.

        Watches hear Proclaimed. Raises NotHeld (not applied) where no task of this client leads.
        """
        holding = self._claims.held()
        if holding is None:
            raise NotHeld(f"no task of this client leads {self!r}")
        return await Term(holding, self._values).proclaim(value, timeout=timeout)

    async def promote(
        self, candidate: Candidate[V] | int, *, timeout: Duration | None = None
    ) -> bool:
        """Put a candidate at the head of the queue; False where it does not wait (any more)."""
        return await self._order(ElectionMachine.promote, candidate, timeout)

    async def transfer_to(
        self, candidate: Candidate[V] | int, *, timeout: Duration | None = None
    ) -> bool:
        """Put a candidate at the head and ask the leader to go; False where it does not wait.

        The leader's body is cancelled, and when it has ended the candidate leads: so not yet when
        this returns, and never at the same time. A leader that does not end can be evicted.
        """
        return await self._order(ElectionMachine.transfer, candidate, timeout)

    async def evict(
        self, candidate: Candidate[V] | Leader[V] | int, *, timeout: Duration | None = None
    ) -> bool:
        """End a candidacy, leading or waiting, at once; False where there is none.

        A leader's body is cancelled when the event arrives, so for a moment two may run; only the
        token tells them apart. Watches hear Vacant.
        """
        return await self._order(ElectionMachine.evict, candidate, timeout)

    def watch(
        self, *, initial: bool = False, buffer: int = BUFFER_EVENTS
    ) -> Watch[ElectionChange[V]]:
        """Return a watch of the reigns, in order, to be entered with `async with`.

        It yields Elected, Proclaimed and Vacant and, where some were missed, Resync with the
        present Leader (or None) as its snapshot. With `initial`, a Resync comes first. Once the
        election is deleted it raises ResourceDeleted.
        """
        values = self._values

        def leader(fields: Reign | None) -> Leader[V] | None:
            return None if fields is None else _leader(values, fields)

        changes: dict[str, Callable[[Any, int], ElectionChange[V]]] = {
            "elected": lambda fields, revision: Elected(_leader(values, fields), revision),
            "changed": lambda fields, revision: Proclaimed(_leader(values, fields), revision),
            "vacant": lambda fields, revision: Vacant(fields[0], fields[1], revision),
        }
        source = ElectionMachine.leader, changes, leader
        return self._watch(*source, initial=initial, buffer=buffer)

    def watch_candidates(
        self, *, initial: bool = False, buffer: int = BUFFER_EVENTS
    ) -> Watch[CandidateChange[V]]:
        """Return a watch of who waits to lead, to be entered with `async with`.

        It yields CandidateJoined and CandidateLeft and, where some were missed, Resync with the
        first candidates, in order, as its snapshot. With `initial`, a Resync comes first.
        """
        values = self._values

        def candidates(found: ElectionState) -> tuple[Candidate[V], ...]:
            return tuple(_candidate(values, fields) for fields in found["candidates"])

        changes: dict[str, Callable[[Any, int], CandidateChange[V]]] = {
            "joined": lambda fields, revision: CandidateJoined(
                _candidate(values, fields), revision
            ),
            "left": CandidateLeft,
        }
        return self._watch(
            *(ElectionMachine.describe, changes, candidates),
            initial=initial,
            buffer=buffer,
            key=CANDIDATES,
        )

    async def _order(
        self,
        operation: Operation[int, bool],
        candidate: Candidate[V] | Leader[V] | int,
        timeout: Duration | None,
    ) -> bool:
        return await self._resource.command(operation, _number(candidate), timeout=timeout)


def _is_of_the_loss(error: BaseException | None) -> bool:
    """Whether what came out of a cancelled function only says that the session was lost."""
    if isinstance(error, BaseExceptionGroup):
        return all(_is_of_the_loss(part) for part in error.exceptions)
    return error is None or (isinstance(error, FolkmootError) and not isinstance(error, UsageError))


def _number(candidate: Any) -> int:
    if isinstance(candidate, Candidate | Leader):
        return candidate.number
    return integer(candidate, "candidate", 1)


def _encode(values: Values[V], value: V | None) -> bytes:
    return b"" if value is None else values.encode("", value)


def _decode(values: Values[V], data: bytes) -> V | None:
    return values.decode_among("", data) if data else None


def _leader(values: Values[V], fields: Reign) -> Leader[V]:
    token, value, since, session, client, number = fields
    return Leader(token, _decode(values, value), since / 1000, session, client, number)


def _candidate(values: Values[V], fields: Waiting) -> Candidate[V]:
    number, value, priority, since, session, client = fields
    return Candidate(number, _decode(values, value), priority, since / 1000, session, client)
