"""Lock: one holder at a time, first come, first served, with a fencing token.

WHAT IT PROMISES. At any index of the log at most one grant holds. It ends by release, by an
operator's force, or with its session, and in that same entry the next in the queue has it: a
hand-off is one entry, or some more behind a session that had thousands of locks. Waiting is part of
the replicated state, so a wait has a place, is listed, and is withdrawn by cancellation, by its
timeout (on log time), or with its session.

GUARDED CODE. The body of `async with` is cancelled before the cluster can grant the lock to another
session; then LockLost is raised. So it either held throughout or raises.

WHAT IT DOES NOT. Without its fencing token a lock is ADVISORY: a process can be paused between its
last look at the lock and its write elsewhere, and what it has sent cannot be called back. Pass the
token on, and let the receiver refuse smaller ones. This toolkit's own writes do so for
`fence=grant`. Threads, and loops that never await, have to ask `held.check()`.

The machine behind it is in `lock_machine.py`.
"""

from __future__ import annotations

from typing import Any, Literal, Unpack

import attrs

from folkmoot.core.errors import LockLost, LockTimeout, WouldBlock
from folkmoot.core.types import Duration, seconds
from folkmoot.core.usage_hints import instead
from folkmoot.primitives._guarded_grant import Grant, Guarded
from folkmoot.primitives._held import Entered, Party, claim_options, held_words
from folkmoot.primitives._options import ReadOptions
from folkmoot.primitives._watch import BUFFER_EVENTS, Resync, Watch
from folkmoot.primitives.lock_machine import LockMachine, LockState


@attrs.frozen
class LockDescription:
    """A lock's holder and waiters, for operators."""

    holder: Party | None
    waiters: tuple[Party, ...]
    """In order, the first PARTIES_LISTED_MAX of them."""
    waiting: int
    """How many wait."""
    lock_delay: float
    """Seconds."""
    delayed: float
    """Seconds of log time left of the delay after a lost holder; 0: none runs."""
    time: float
    """Log time of the last entry, in seconds. While there are no writes, that is some seconds ago.
    """


@attrs.frozen
class Granted:
    """The lock was granted."""

    token: int
    session: int
    client: str
    since: float
    """Log time in seconds."""
    revision: int


@attrs.frozen
class Released:
    """The holder has given the lock back."""

    token: int
    revision: int


@attrs.frozen
class Lost:
    """The lock was taken from its holder."""

    token: int
    cause: Literal["expired", "evicted", "handed over"]
    """The holder's session ended; or an operator broke the lock; or another process took it over,
    which Granted tells next.
    """
    revision: int


LockChange = Granted | Released | Lost | Resync[LockDescription]


@instead(
    {
        "with": "async with lock:",
        "await": "grant = await lock.acquire()",
        "locked": "(await lock.describe()).holder",
        "try_acquire": "await lock.acquire_nowait()",
        "acquire(blocking=)": "await lock.acquire_nowait()",
        "unlock": "await lock.release()",
        "token": "async with lock as held:` and `held.token",
        "held": "async with lock as held:` and `held.held",
        "owned": "async with lock as held:` and `held.held",
    }
)
class Lock(Entered):
    """A fair lock that one task at a time holds, in all processes that use its name.

    Making one does no I/O, and one object serves any number of tasks. The grant is what is owned:
    several tasks of one client wait for each other as those of different clients do.

    Any operation may raise ResourceDeleted, ResourceTypeError and ClosedError (not applied), and,
    when the session is lost, SessionExpired (nothing is held) or OutcomeUnknown.
    """

    _words = held_words("lock", LockLost, LockTimeout)
    _waits_by = ("acquire",)

    @staticmethod
    def configuration(lock_delay: Duration | None = None) -> dict[str, int]:
        """Return what a lock is made with whose next grant waits so long after a lost holder."""
        if lock_delay is None:
            return {}
        config = {"lock_delay_ms": round(seconds(lock_delay, "lock_delay") * 1000)}
        LockMachine(config)
        return config

    def hold(
        self, *, timeout: Duration | None = None, ttl: Duration | None = None, label: str = ""
    ) -> Guarded[Grant]:
        """Hold the lock around a body: `async with lock.hold(timeout=5) as held`.

        Entering raises as `acquire` does. When the lock is lost the body is cancelled, before
        another session can have it, and LockLost is raised in any case.
        A body that ends by itself, or by an error of its own, releases.
        """
        return Guarded(
            lambda: self.acquire(timeout=timeout, ttl=ttl, label=label), f"{self!r}.hold()"
        )

    async def acquire(
        self, *, timeout: Duration | None = None, ttl: Duration | None = None, label: str = ""
    ) -> Grant:
        """Wait for the lock, at most for `timeout`; return the grant. Watches hear Granted.

        Prefer `hold`: nothing is guarded until the grant is entered with `async with`, and a grant
        that is forgotten is held until the session ends. A `timeout` of 0 does not wait for others.

        `ttl`: held for longer, the body is cancelled, and the lock passes on when that has ended,
        or at once if the grant was not entered; `extend` gives more time. Without it a lock is
        held for as long as its session lives.
        `label`: what operators see in `describe`.

        Cancelled, the wait is withdrawn, and the lock given back if it was granted meanwhile.
        Raises LockTimeout (not held, withdrawn), UsageError where this task has the lock already or
        waits for it, SessionExpired (not held), and LimitExceeded where too many wait.
        """
        return await self._obtain(LockMachine.acquire, timeout, *claim_options(ttl, label))

    async def acquire_nowait(self) -> Grant:
        """Take the lock if it is free; return the grant.

        Raises WouldBlock where the cluster says that it is not, to its holder as well; and
        Unavailable (not held) where no server could be asked, after `connect_timeout_s`.
        """
        try:
            return await self.acquire(timeout=0)
        except LockTimeout as error:
            raise WouldBlock(f"the lock {self.name!r} is not free") from error

    async def break_lock(
        self, *, token: int | None = None, timeout: Duration | None = None
    ) -> int | None:
        """Take the lock from its holder: for operators. Return the token broken, None if none.

        The next in the queue is granted in the same entry, and the holder is told: its body is
        cancelled when the event arrives, so for a moment two bodies may run. Only the token tells
        them apart. With `token`, NotHeld (not applied) is raised where that is not the holder's.
        A delay after a lost holder ends as well. Watches hear Lost.
        """
        broken = await self._resource.command(LockMachine.break_lock, token, timeout=timeout)
        return broken or None

    def watch(self, *, initial: bool = False, buffer: int = BUFFER_EVENTS) -> Watch[LockChange]:
        """Return a watch of who holds the lock, to be entered with `async with`.

        It yields Granted, Released and Lost and, where some were missed, Resync with a description
        as its snapshot. With `initial`, a Resync comes first. Once the lock is deleted it raises
        ResourceDeleted.
        """
        changes = {"granted": _granted, "freed": _freed}
        source = LockMachine.describe, changes, _description
        return self._watch(*source, initial=initial, buffer=buffer)

    async def peek(self, **options: Unpack[ReadOptions]) -> str | None:
        """Return the name of the client that is next in line, or None where nobody waits."""
        found, _ = await self._read(LockMachine.peek, **options)
        return found

    async def describe(self, **options: Unpack[ReadOptions]) -> LockDescription:
        """Return who holds the lock, who waits for it in which order, and since when."""
        found, _ = await self._read(LockMachine.describe, **options)
        return _description(found)


def _description(found: LockState) -> LockDescription:
    now, until = found["time"], found["delayed_until"]
    return LockDescription(
        holder=next(map(Party.of, found["holders"]), None),
        waiters=tuple(map(Party.of, found["waiters"])),
        waiting=found["waiting"],
        lock_delay=found["lock_delay_ms"] / 1000,
        delayed=0.0 if until is None else max(0, until - now) / 1000,
        time=now / 1000,
    )


def _granted(payload: Any, revision: int) -> Granted:
    holder = Party.of(payload[0])
    return Granted(holder.token, holder.session, holder.client, holder.since, revision)


def _freed(payload: Any, revision: int) -> Released | Lost:
    (token,), cause = payload
    return Released(token, revision) if cause == "released" else Lost(token, cause, revision)
