"""A claim in the client: a request for a lock, permits, a leadership, a job or a cursor.

`Claim` applies the table in `core/session/claim_states.py`. Only the event loop changes its state.
Other threads read `status`, which is replaced as a whole. `acquire.py` waits for the grant,
`guarded_grant.py` is what users hold, and `grant_queue.py` is the replicated half.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Protocol
from weakref import ref

from folkmoot.core import lazy_attrs
from folkmoot.core.client.resource import Call, ResourceHandle
from folkmoot.core.client.unreported import acquirer
from folkmoot.core.errors import (
    BadCommand,
    CommandError,
    GrantLost,
    NotHeld,
    OperationTimeout,
    OutcomeUnknown,
    SessionClosed,
    SessionEnded,
    SessionExpired,
    Unavailable,
)
from folkmoot.core.protocol.choice import next_request
from folkmoot.core.protocol.confirmation import ABSENT, promising
from folkmoot.core.protocol.lease_scope import LeaseScope
from folkmoot.core.runtime.wakeup import Waiter
from folkmoot.core.session.claim_states import (
    FINAL,
    GRANTED,
    IGNORED,
    TRANSITIONS,
    Effect,
    Input,
    State,
)
from folkmoot.core.session.requests import CLOSED, EXPIRED, Ending, Request
from folkmoot.core.types import ConnectionState
from folkmoot.primitives.base.timeouts import TimedWait
from folkmoot.primitives.grants.confirmation import Confirmation, WaitDropped
from folkmoot.primitives.grants.guard import Guard, Role
from folkmoot.transport.backend import caller


@lazy_attrs.frozen
class ClaimKind:
    """The commands and errors of one primitive's claims."""

    name: str
    """As in "the lock 'nightly' was lost"."""
    lost: type[GrantLost]
    timeout: type[OperationTimeout]
    token: Callable[[Any], int]
    """Reads the token, or 0, from the answer to the opening command."""
    withdraw: Callable[..., object]
    """The command that ends a claim, waiting or held, as if it had never been used."""
    release: Callable[..., None] | None
    """The command that releases a grant. None means `withdraw`."""
    is_exclusive: bool = True
    """Whether a holder that requested another grant would wait for itself."""
    outlives_its_client: bool = False
    """Whether it can be handed over to another client."""
    withdraws_on_close: bool = False
    """Whether the machine would count the end of the session as a failure of the holder."""
    unavailable: str = ""
    """Its own message for a refusal with a timeout of 0, with a field for the resource's name."""


@lazy_attrs.frozen
class Outcome:
    """An alternative to the ordinary release: a command, and its arguments after the token."""

    operation: Callable[..., None] | None
    args: tuple[object, ...] = ()


UNUSED = Outcome(None)
"""Withdraw the claim."""


class Lifetime(Protocol):
    """What a grant ends with: the client's session, or a lease."""

    def has_expired(self, period: int, /) -> bool:
        """Whether the deadline of that session or period has passed. Safe from any thread."""


class Claim(Request):
    """One claim of this client.

    - `token` is 0 until it is granted, and never changes afterwards.
    - Once opened, it is in the request table until its state is final.
    """

    resource: ResourceHandle
    key: int
    call: Call[Any] | None
    job: int = 0
    """For a queue: the ID of the job that was delivered, for messages."""
    timed: TimedWait | None = None
    group: Sequence[Claim] = ()
    """While it is acquired together with others: all claims of that call."""
    confirmation: Confirmation | None = None
    """Set while it waits only for the confirmation of its grant to commit."""
    guards: tuple[Guard, ...] = ()
    """The code that relies on it."""
    creator: ref[Any] | None = None
    """The task that created the acquiring call, which another may have run (`call_origin.py`)."""
    scope: LeaseScope | None = None
    """For a claim of a lease: what each command on the grant must pass as its fence."""
    handle: ref[Any] | None = None
    """For a claim of a lease: the application's only way to observe it, if there is just one."""

    def __init__(
        self, resource: ResourceHandle, kind: ClaimKind, *, part: int = 1, cursor: str = ""
    ) -> None:
        client = self.client = resource.client
        self.resource = resource
        self.kind = kind
        outlasts_silence = client.config.session_lifetime == "process"
        numbers = promising(client.numbers) if outlasts_silence else client.numbers
        self.key = next_request(numbers, client.requests.keys_of(resource))
        self.part = part
        """The number of permits, or 1."""
        self.cursor = cursor
        who = caller()
        self._acquirer = acquirer(who)
        self.is_loss_reported = False
        self.requester = (resource, ref(who))
        """Its key in `Client.requested`."""
        self.status: tuple[State, Ending | None] = (State.WAITING, None)
        self.decided: Waiter[None] = Waiter()
        """Completes when it is granted, or never will be."""
        self.token = 0
        self.fence = (0, 0)
        self.answer: Any = None
        """The answer to the opening command."""
        self.note: Any = None
        """The data that came with a grant event."""
        self.release_call: Call[Any] | None = None
        self._lifetime: Lifetime = client
        self._period = 0
        """The session that received the grant, or the period of its lease."""

    # Safe from any thread

    @property
    def state(self) -> State:
        """The state, as last updated by the event loop."""
        return self.status[0]

    @property
    def ending(self) -> Ending | None:
        """The recorded cause of its loss. `loss()` also consults the clock."""
        return self.status[1]

    @property
    def is_granted(self) -> bool:
        """Whether it was granted and has not ended."""
        return self.is_open and self.token > 0

    @property
    def is_held(self) -> bool:
        """Whether `check` would pass."""
        return self.loss() is None and self.status[0] is State.HELD

    @property
    def has_block(self) -> bool:
        """Whether code runs in a block whose end releases it."""
        return any(guard.role is Role.BLOCK for guard in self.guards)

    @property
    def owner(self) -> object:
        """The task or thread in its critical section, if any."""
        return next((guard.runner for guard in self.guards if guard.is_inside), None)

    @property
    def title(self) -> str:
        """Its name in messages."""
        if self.job:
            return f"job {self.job} from queue {self.resource.name!r}"
        cursor = f"{self.cursor!r} of " if self.cursor else ""
        return f"the {self.kind.name} {cursor}{self.resource.name!r}"

    @property
    def opening_scope(self) -> LeaseScope | None:
        """For a claim of a lease: what the command that requests it must pass as its fence."""
        return None

    def loss(self) -> Ending | None:
        """Return why it was lost, even if the event loop has not noticed yet."""
        state, ending = self.status
        is_late = ending is None and state in GRANTED and self._lifetime.has_expired(self._period)
        ending = self.status[1] or (Ending(EXPIRED) if is_late else None)
        if ending is not None:
            self.is_loss_reported = True
        return ending

    def check(self) -> None:
        """Raise unless it is held."""
        is_late = self.status[0] in GRANTED and self._lifetime.has_expired(self._period)
        if is_late or self.status[0] is not State.HELD:  # read again: the loop may have run
            ending = self.loss()
            raise NotHeld(f"{self.title} was released") if ending is None else self.error(ending)

    def error(self, ending: Ending) -> GrantLost:
        """Return the error that reports a loss."""
        where = f" at index {ending.index}" if ending.index else ""
        text = f"{self.title} with token {self.token} was lost{where}: {ending.reason}"
        if ending.cause == EXPIRED:
            text += f" (cluster.explain({self.resource.name!r}) shows why)"
        return self.kind.lost(text, cause=ending.cause, index=ending.index)

    def timeout_error(self, why: str = "") -> OperationTimeout:
        """Return the error that reports a timeout."""
        if not why and self.client.state is not ConnectionState.CONNECTED:
            why = f"; the cluster is unreachable: {self.client.describe_connection()}"
        if self.timed is not None:
            return self.timed.error(self.kind.timeout, self.title, why)
        text = f"{self.title} was not granted in time, and the request was withdrawn{why}"
        return self.kind.timeout(text)

    # In the event loop

    def open(self) -> None:
        """Register it with the client. The caller then sets `call`."""
        client = self.client
        client.requests.add(self)
        if client.unreported:
            client.unreported.acquired_again(self._acquirer, self.title)
        client.requested.add(self.requester, self)
        if client.telemetry is not None:
            client.telemetry.claimed(self)

    def apply(
        self, happened: Input, cause: Ending | None = None, outcome: Outcome | None = None
    ) -> None:
        """Change the state by the table, and perform the effects."""
        before, ending = self.status
        if happened in IGNORED[before]:
            return
        state, effects = TRANSITIONS[before][happened]
        if cause is not None and (Effect.CORRECT if ending else Effect.STOP) in effects:
            ending = cause
        self.status = state, ending  # first: threads must see it before the grant can pass on
        for effect in effects:
            if effect is Effect.RELEASE:
                self._send_release(outcome)
            elif effect is Effect.WITHDRAW:
                self.client.requests.cancel(self)
            elif effect is Effect.STOP and ending is not None:
                self._stop_block()
        if state in FINAL:
            if before not in FINAL:
                self._unregister()
                for guard in self.guards:
                    guard.on_final()
        elif state is State.REVOKED and not self._is_release_delayed():
            self.apply(Input.GIVE_UP)  # there is no block to wait for

    def grant(self, token: int) -> None:
        """Accept the grant that an answer or event reports, unless it was withdrawn since."""
        if self.status[0] is State.WAITING:
            assert self.call is not None, f"{self.title} was granted but never requested"
            self.token = token
            if self.scope is None:
                self._period = self.call.session_id
            self.fence = (self.resource.target.id, token)
            self.apply(Input.GRANT)
            if self.client.telemetry is not None:
                self.client.telemetry.granted(self)
            self.decided.set_result(None)

    def withdraw_wait(self) -> None:
        """Take back a request whose caller is still waiting, and leave that caller asleep."""
        self.apply(Input.GIVE_UP)

    def revoke(self, cause: Ending) -> None:
        """Tell its block to stop, and release it once that has ended."""
        self.apply(Input.REVOKE, cause)

    async def release(self, outcome: Outcome | None = None) -> None:
        """Release it, and wait for the answer or the end of the session. Shielded."""
        if self.client.collector is not None:
            self.client.check_alone(f"releasing {self.title} this way")
        if self.status[0] in GRANTED:
            self.apply(Input.RELEASE, None, outcome)
            await self._settle()

    def release_nowait(self) -> None:
        """Release it without waiting for the answer."""
        self.apply(Input.RELEASE)
        self.apply(Input.SETTLE)

    async def leave(self, outcome: Outcome | None = None) -> None:
        """End its block and release it, unless it is kept for a hand-over. Idempotent."""
        if self.status[1] is None and (ending := self.loss()) is not None:
            self.apply(Input.END_SESSION, ending)
        for guard in self.guards:
            guard.leave()
        if self.status[0] in GRANTED:
            self.apply(Input.LEAVE, None, outcome)
            if self.status[0] is State.RELEASING:
                await self._settle()

    def release_command(
        self, outcome: Outcome | None = None
    ) -> tuple[Callable[..., object], tuple[object, ...]]:
        """Return the command that releases it, and its arguments."""
        operation, args = (outcome.operation, outcome.args) if outcome else (self.kind.release, ())
        if operation is None:
            return self.kind.withdraw, (self.cursor, self.key) if self.cursor else (self.key,)
        return operation, (self.token, *args)

    # Called by the request table

    def undo(self) -> None:
        """Withdraw it, whether it still waits or was granted meanwhile."""
        self._send_release(UNUSED)

    def on_event(self, index: int, kind: str, payload: Any) -> None:
        """Apply an event of its grant queue."""
        if kind == "grant":
            self.note = payload[2]
            (self._confirm if len(payload) > 3 else self.grant)(payload[1])
        elif kind == "ended" and payload[2] == ABSENT and not self.decided.done:
            dropped, self.decided, self.confirmation = self.decided, Waiter(), None
            dropped.set_exception(WaitDropped(was_granted=payload[1] > 0))
        elif kind == "timed_out":
            self.apply(Input.END, Ending("timed out", index))
            self.decided.set_exception(self.timeout_error())
        elif kind == "ended":
            ending = Ending(payload[2], index)
            self.apply(Input.END, ending)
            self.decided.set_exception(self.error(ending))
        elif kind == "revoked" and self.confirmation is not None:
            self.confirmation.revocation = Ending(payload[2], index)
        elif kind == "revoked":
            if token := self.known_token:
                self.grant(token)
            self.revoke(Ending(payload[2], index))

    @property
    def known_token(self) -> int:
        """Its token, even if that is in an answer which its task has not read yet; or 0."""
        call = self.call
        if self.token or call is None or not call.answered or call.error is not None:
            return self.token
        return self.kind.token(call.value)

    def _confirm(self, token: int) -> None:
        """Accept a provisional grant. The last one of a call waits until all are confirmed."""
        tokens = {one: one.known_token for one in self.group} | {self: token}
        if all(tokens.values()):
            self.confirmation = Confirmation(tokens.items(), partial(self._confirmed, token))
        else:
            self.grant(token)

    def _confirmed(self, token: int, confirmation: Confirmation) -> None:
        if confirmation is not self.confirmation:
            return  # the claim was dropped meanwhile
        self.confirmation = None
        if confirmation.error is not None:
            self.decided.set_exception(confirmation.error)
            return
        self.grant(token)
        if confirmation.revocation is not None:
            self.revoke(confirmation.revocation)

    def on_end(self, ending: Ending) -> None:
        """Fail the waiter, or tell the holder."""
        is_bare = self.state is State.HELD and not self.has_block and not self.cursor
        if ending.cause == EXPIRED and is_bare and not self.is_loss_reported:
            self.client.unreported.add(self._acquirer, self)
        if ending.cause in (EXPIRED, CLOSED):
            self.apply(Input.END_SESSION, ending)
            kind = SessionExpired if ending.cause == EXPIRED else SessionClosed
            text = f"{self.title} was not granted before the session ended: {ending.detail}"
            self.decided.set_exception(kind(text))
        else:
            self.apply(Input.END, ending)
            self.decided.set_exception(ending.error(self.title))

    def on_closing(self) -> None:
        """End it now: the cluster passes the grant on before it confirms the close."""
        if self.kind.withdraws_on_close and self.state is not State.RELEASING:
            self.client.requests.cancel(self)
        self.on_end(Ending(CLOSED, 0, "closed by the client"))

    def _send_release(self, outcome: Outcome | None = None) -> None:
        operation, args = self.release_command(outcome)
        self.release_call = self.resource.undo(operation, *args)

    async def _settle(self) -> None:
        assert self.release_call is not None, f"no release of {self.title} was sent"
        try:
            with self.client.release_scope():
                await self.release_call.waiter.wait()
        except BadCommand as error:  # its arguments were invalid, so it is still held
            self.apply(Input.GIVE_UP, Ending(error.code))
        except CommandError as error:  # an event with a more precise cause arrives first
            self.apply(Input.END, Ending(error.code))
        except (SessionEnded, OutcomeUnknown, Unavailable):
            pass  # the end of the session releases it
        finally:
            self.apply(Input.SETTLE)

    def _stop_block(self) -> None:
        if self.has_block:
            self.client.stopped_blocks.add(self)
        for guard in self.guards:
            guard.stop()

    def _is_release_delayed(self) -> bool:
        return any(guard.delays_release(self.ending) for guard in self.guards)

    def _unregister(self) -> None:
        client = self.client
        client.requests.remove(self)
        client.requested.discard(self.requester, self)
        if client.telemetry is not None:
            client.telemetry.ended(self)
