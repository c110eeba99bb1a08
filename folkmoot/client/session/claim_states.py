"""The state table of a claim: a request for a lock, permits, a leadership, a job or a cursor.

Pure: no I/O, no clock, no randomness. `primitives/grants/claim.py` applies it. Each pair of state
and input is either in `TRANSITIONS` or in `IGNORED`.
"""

from __future__ import annotations

from enum import StrEnum, auto


class State(StrEnum):
    """The state of a claim. `check()` passes only in HELD."""

    WAITING = auto()
    HELD = auto()
    REVOKED = auto()
    """The claim's `with` block was told to stop. The cluster still counts the claim as held."""
    KEPT = auto()
    """The claim's `with` block was told to stop for a hand-over to another client. Unlike in
    REVOKED, the end of the block does not release the claim.
    """
    IN_TRANSACTION = auto()
    """A transaction that releases the claim is in flight."""
    RELEASING = auto()
    RELEASED = auto()
    LOST = auto()


class Input(StrEnum):
    """Something that happens to a claim."""

    GRANT = auto()
    GIVE_UP = auto()
    """The caller stopped acquiring, or the grant is withdrawn unused."""
    REQUEST_AGAIN = auto()
    """A call that still waits for some of a lease's locks must request all of them again."""
    RELEASE = auto()
    LEAVE = auto()
    """The claim's `with` block ended."""
    SETTLE = auto()
    """The release was answered, or its answer is no longer awaited."""
    REVOKE = auto()
    END = auto()
    """The cluster ended the claim by timeout, eviction or deletion."""
    END_SESSION = auto()
    DETACH = auto()
    """The client stops tracking a leased grant, without sending a release."""
    KEEP = auto()
    KEEP_FAILED = auto()
    TRANSACTION_BEGUN = auto()
    TRANSACTION_APPLIED = auto()
    TRANSACTION_REFUSED = auto()
    TRANSACTION_UNKNOWN = auto()
    """The releasing transaction was sent, and its caller got no answer."""


class Effect(StrEnum):
    """What a transition does."""

    STOP = auto()
    """Record why the claim is ending, unless a cause is already recorded, and tell the claim's
    `with` block to stop.
    """
    CORRECT = auto()
    """Replace the recorded reason for the claim's end, after a hand-over has failed."""
    RELEASE = auto()
    WITHDRAW = auto()


GRANTED = frozenset({State.HELD, State.REVOKED, State.KEPT, State.IN_TRANSACTION})
"""The states in which the cluster counts the claim as held, as far as the client knows."""
FINAL = frozenset({State.RELEASED, State.LOST})

Transition = tuple[State, tuple[Effect, ...]]

_UNTIL_RELEASED: dict[Input, Transition] = {
    Input.GIVE_UP: (State.RELEASED, (Effect.WITHDRAW,)),
    Input.END: (State.LOST, (Effect.STOP,)),
    Input.END_SESSION: (State.LOST, (Effect.STOP,)),
}
_WHILE_GRANTED: dict[Input, Transition] = {
    **_UNTIL_RELEASED,
    Input.RELEASE: (State.RELEASING, (Effect.RELEASE,)),
    Input.LEAVE: (State.RELEASING, (Effect.RELEASE,)),
    Input.REVOKE: (State.REVOKED, (Effect.STOP,)),
    Input.DETACH: (State.RELEASED, ()),
    Input.KEEP: (State.KEPT, (Effect.STOP,)),
    Input.TRANSACTION_APPLIED: (State.RELEASED, ()),
    Input.TRANSACTION_UNKNOWN: (State.RELEASED, (Effect.STOP, Effect.WITHDRAW)),
}

TRANSITIONS: dict[State, dict[Input, Transition]] = {
    State.WAITING: {**_UNTIL_RELEASED, Input.GRANT: (State.HELD, ())},
    State.HELD: {
        **_WHILE_GRANTED,
        Input.TRANSACTION_BEGUN: (State.IN_TRANSACTION, ()),
        Input.REQUEST_AGAIN: (State.WAITING, ()),
    },
    State.REVOKED: _WHILE_GRANTED,
    State.KEPT: {
        **_WHILE_GRANTED,
        Input.LEAVE: (State.KEPT, ()),
        Input.REVOKE: (State.KEPT, ()),
        Input.KEEP_FAILED: (State.REVOKED, (Effect.CORRECT,)),
    },
    State.IN_TRANSACTION: {**_WHILE_GRANTED, Input.TRANSACTION_REFUSED: (State.HELD, ())},
    State.RELEASING: {
        Input.SETTLE: (State.RELEASED, ()),
        Input.GIVE_UP: (State.RELEASED, (Effect.STOP, Effect.WITHDRAW)),
        Input.END: (State.RELEASED, (Effect.STOP,)),
        Input.END_SESSION: (State.RELEASED, ()),  # the block was protected to its end
        Input.TRANSACTION_APPLIED: (State.RELEASED, ()),
        Input.KEEP_FAILED: (State.RELEASING, (Effect.CORRECT,)),
    },
    State.RELEASED: {
        Input.TRANSACTION_UNKNOWN: (State.RELEASED, (Effect.STOP,)),
        Input.KEEP_FAILED: (State.RELEASED, (Effect.CORRECT,)),
    },
    State.LOST: {Input.KEEP_FAILED: (State.LOST, (Effect.CORRECT,))},
}

_STALE = frozenset({Input.GRANT, Input.SETTLE, Input.REQUEST_AGAIN})
IGNORED: dict[State, frozenset[Input]] = {
    State.WAITING: frozenset(Input) - {Input.GRANT, *_UNTIL_RELEASED},
    State.HELD: (_STALE - {Input.REQUEST_AGAIN}) | {Input.KEEP_FAILED, Input.TRANSACTION_REFUSED},
    State.REVOKED: _STALE | {Input.KEEP_FAILED, Input.TRANSACTION_BEGUN, Input.TRANSACTION_REFUSED},
    State.KEPT: _STALE | {Input.TRANSACTION_BEGUN, Input.TRANSACTION_REFUSED},
    State.IN_TRANSACTION: _STALE | {Input.KEEP_FAILED, Input.TRANSACTION_BEGUN},
    State.RELEASING: (_STALE - {Input.SETTLE})
    | {Input.RELEASE, Input.LEAVE, Input.REVOKE, Input.KEEP}
    | {Input.DETACH, Input.TRANSACTION_BEGUN, Input.TRANSACTION_REFUSED, Input.TRANSACTION_UNKNOWN},
    State.RELEASED: frozenset(Input) - {Input.TRANSACTION_UNKNOWN, Input.KEEP_FAILED},
    State.LOST: frozenset(Input) - {Input.KEEP_FAILED},
}
"""For each state, the inputs that change nothing in it, such as late or duplicate ones."""
