"""Base of each proxy of something of which clients hold a part: a lock, permits of a semaphore.

GUARDED CODE. The body of `async with` is cancelled before the cluster can grant its part to another
session; then LockLost, or what the primitive has for it, is raised. So it either held throughout or
raises (see `_guarded_grant.py`).

The machine behind it is in `_held_machine.py`.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from types import FrameType, TracebackType
from typing import TYPE_CHECKING, Any, ClassVar, Literal, Unpack

import attrs

from folkmoot.core.client.blocks import Statements
from folkmoot.core.errors import GrantLost, NotHeld, OperationTimeout, UsageError
from folkmoot.core.types import Duration
from folkmoot.core.usage_hints import left_elsewhere
from folkmoot.primitives import _held_machine
from folkmoot.primitives._acquire import (
    Acquisition,
    held_by_caller,
)
from folkmoot.primitives._claim import Claim, ClaimKind
from folkmoot.primitives._guarded_grant import Grant, Guarded, claim_of
from folkmoot.primitives._held_machine import HeldMachine, HeldState, SharedMachine
from folkmoot.primitives._options import ReadOptions, time_to_live
from folkmoot.primitives._proxy import Proxy
from folkmoot.primitives._watch import BUFFER_EVENTS, Resync, Watch

if TYPE_CHECKING:
    from folkmoot.core.client.client import ResourceHandle


@attrs.frozen
class Party:
    """Who holds something, or waits for it."""

    session: int
    client: str
    """The name of the session's client."""
    since: float
    """Log time in seconds since which it holds, or waits."""
    token: int = 0
    """The holder's fencing token; 0: it waits."""
    part: int = 1
    """How much it holds, or wants."""
    label: str = ""
    """What it says of itself."""

    @classmethod
    def of(cls, fields: _held_machine.Party) -> Party:
        """Return what the cluster says of one."""
        token, session, client, since, part, label = fields
        return cls(session, client, since / 1000, token, part, label)


def claim_options(ttl: Duration | None, label: str) -> tuple[int | str, ...]:
    """Return the last arguments of a command that claims, as far as they are needed."""
    if label:
        return time_to_live(ttl), label
    return () if ttl is None else (time_to_live(ttl),)


@attrs.frozen
class Taken:
    """Some have come to hold a part."""

    holders: tuple[Party, ...]
    revision: int


@attrs.frozen
class Freed:
    """Some do not hold any more."""

    tokens: tuple[int, ...]
    cause: Literal["released", "expired", "evicted", "handed over"]
    """They gave it back; or their session ended; or an operator took it; or another process took it
    over, which Taken tells next.
    """
    revision: int


@attrs.frozen
class HeldDescription:
    """Who holds parts of something, and who waits, for operators."""

    size: int
    """The most that can be held: all parts together."""
    held: int
    holding: int
    """How many hold."""
    holders: tuple[Party, ...]
    """The first PARTIES_LISTED_MAX of them."""
    waiting: int
    """How many wait."""
    waiters: tuple[Party, ...]
    """In order, the first PARTIES_LISTED_MAX of them."""
    time: float
    """Log time of the last entry, in seconds. While there are no writes, that is some seconds ago.
    """

    @classmethod
    def of(cls, found: HeldState) -> HeldDescription:
        """Return what the cluster says."""
        return cls(
            size=found["size"],
            held=found["held"],
            holding=found["holding"],
            holders=tuple(map(Party.of, found["holders"])),
            waiting=found["waiting"],
            waiters=tuple(map(Party.of, found["waiters"])),
            time=found["time"] / 1000,
        )


HeldChange = Taken | Freed | Resync[HeldDescription]


def held_words(
    name: str,
    lost: type[GrantLost] = GrantLost,
    timeout: type[OperationTimeout] = OperationTimeout,
    token: Callable[[Any], int] = int,
    *,
    is_exclusive: bool = True,
) -> ClaimKind:
    """Return the words of something that a HeldMachine keeps."""
    ends = HeldMachine.withdraw, HeldMachine.release
    words = ClaimKind(name, lost, timeout, token, *ends, is_exclusive=is_exclusive)
    return attrs.evolve(words, outlives_its_client=True)


class Held(Proxy):
    """What all have in common of which clients hold a part."""

    _words: ClassVar[ClaimKind]

    async def release(self, grant: Grant | None = None) -> None:
        """Give a grant back, as `grant.release()` does; None: what this task has acquired.

        Raises NotHeld where this task has none, as it was lost or released before.
        """
        await self._grant(grant).release()

    async def extend(
        self, grant: Grant | None, ttl: Duration, *, timeout: Duration | None = None
    ) -> None:
        """Let a grant last for `ttl` from now on; None: what this task has acquired.

        Then its body is cancelled, and others get it when that has ended. Raises NotHeld (not
        applied) where it is not held any more.
        """
        grant = self._grant(grant)
        grant.check()
        await self._resource.command(
            HeldMachine.extend, grant.token, time_to_live(ttl), timeout=timeout
        )

    def _grant(self, grant: Grant | None) -> Grant:
        if grant is None:
            claim = held_by_caller(self._resource)
            if claim is None:
                raise NotHeld(f"this task or thread does not hold {self!r}: was it lost?")
            return Grant(claim)
        given: object = grant  # whatever its type says
        if not isinstance(given, Grant) or not given.is_of(self._resource):
            raise UsageError(f"{grant!r} is no grant of {self!r}")
        return grant

    def _new_claim(self, part: int = 1) -> Claim:
        return Claim(self._resource, self._words, part=part)

    async def _obtain(
        self,
        operation: Callable[..., int],
        timeout: Duration | None,
        *args: object,
        part: int = 1,
    ) -> Grant:
        """Claim a part by a command that takes (request, timeout_ms, *args), and wait for it."""
        resource, claim = self._resource, self._new_claim(part)
        await Acquisition(claim, timeout).obtain(
            lambda ms: resource.send(operation, claim.key, ms, *args)
        )
        return Grant(claim)

    def _hold(
        self,
        operation: Callable[..., int],
        timeout: Duration | None,
        *args: object,
        part: int = 1,
    ) -> Guarded[Grant]:
        """Return what `async with` enters: it obtains a part, and gives it back."""
        return Guarded(
            lambda: self._obtain(operation, timeout, *args, part=part),
            f"{self!r}.{operation.__name__}()",
        )


class Shared(Held):
    """What several may hold parts of at a time."""

    async def evict(self, token: int, *, timeout: Duration | None = None) -> bool:
        """Take from its holder what is held under a token: for operators. False: nothing was.

        The next have it in the same entry, and the holder is told: its body is cancelled when the
        event arrives, so for a moment both may run. Only the tokens tell them apart.
        """
        return await self._resource.command(SharedMachine.evict, token, timeout=timeout)

    def watch(self, *, initial: bool = False, buffer: int = BUFFER_EVENTS) -> Watch[HeldChange]:
        """Return a watch of who holds parts of it, to be entered with `async with`.

        It yields Taken and Freed and, where some were missed, Resync with a description as its
        snapshot. With `initial`, a Resync comes first.
        """
        changes: dict[str, Callable[[Any, int], HeldChange]] = {
            "granted": lambda parties, index: Taken(tuple(map(Party.of, parties)), index),
            "freed": lambda fields, index: Freed(tuple(fields[0]), fields[1], index),
        }
        return self._watch(
            *(SharedMachine.describe, changes, HeldDescription.of), initial=initial, buffer=buffer
        )

    async def describe(self, **options: Unpack[ReadOptions]) -> HeldDescription:
        """Return who holds how much, who waits in which order, and since when."""
        found, _ = await self._read(SharedMachine.describe, **options)
        return HeldDescription.of(found)


class Entered(Held):
    """What can be entered by itself, with `async with lock`."""

    def __init__(self, resource: ResourceHandle) -> None:
        super().__init__(resource)
        self._statements = Statements[object]()
        self._entered: dict[object, Guarded[Grant]] = {}

    def hold(self) -> Guarded[Grant]:
        """Return what `async with` enters."""
        raise NotImplementedError

    async def __aenter__(self) -> Grant:
        guarded, frame = self.hold(), _calling_frame()
        grant = await guarded.__aenter__()
        self._statements.add(claim_of(grant), frame)
        self._entered[claim_of(grant)] = guarded
        return grant

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> bool | None:
        claim = self._statements.take(_calling_frame(), self._client.guarding.enclosing())
        if claim is None:
            raise left_elsewhere(f"{self!r}") from error
        return await self._entered.pop(claim).__aexit__(kind, error, trace)


def _calling_frame() -> FrameType | None:
    """Return the frame of the code that awaits the caller."""
    return sys._getframe(1).f_back  # noqa: SLF001 - documented, in spite of its name
