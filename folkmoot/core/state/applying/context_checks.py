"""Argument checks of `Context` methods, shared by servers and `MachineHarness`.

Pure: no I/O, no clock, no randomness. A failed check breaks the resource, so changing one needs a
feature level. `Deadlines` and `OwnedItems` check their own arguments.
"""

from __future__ import annotations

from folkmoot.core.errors import UsageError
from folkmoot.core.protocol.codec import pack
from folkmoot.core.state.applying.answers import INT_MAX
from folkmoot.core.state.journal import NOTE_MAX

STALE_CONTEXT = (
    "a context was used after its call had returned: "
    "use the context passed to the current call instead of storing one"
)


def check_work(count: int) -> None:
    """Check the argument of `worked()`."""
    if type(count) is not int or count < 0:
        raise UsageError(f"worked({count!r}): the count must be a non-negative int")


def check_note(what: str, session: int, token: int, waited_ms: int, why: str) -> None:
    """Check the arguments of `note()`."""
    if not type(what) is type(why) is str or len(what + why) > NOTE_MAX:
        raise UsageError(
            f"note({what!r:.50}, why={why!r:.50}): `what` and `why` must be strings "
            f"of at most {NOTE_MAX} characters together"
        )
    (what + why).encode()  # fail now, rather than when the note is read
    # All three are in range if their bitwise OR is.
    if not (
        type(session) is type(token) is type(waited_ms) is int
        and 0 <= session | token | waited_ms <= INT_MAX
    ):
        numbers = session, token, waited_ms
        wrong = next(one for one in numbers if type(one) is not int or not 0 <= one <= INT_MAX)
        raise UsageError(
            f"note({what!r}, ...): session, token and waited_ms must be non-negative "
            f"64-bit ints, not {wrong!r:.50}"
        )


def check_item_count(count: int, count_max: int) -> None:
    """Check the argument of `retain()`."""
    if type(count) is not int or not 1 <= count <= count_max:
        raise UsageError(
            f"retain({count!r}): the count must be an int from 1 to {count_max}; "
            "omit the call if the entry owns no items"
        )


def pack_event(source: int, kind: str, payload: object, bytes_max: int, *, keep: bool) -> bytes:
    """Encode an event of the resource whose ID is `source`.

    Raises UsageError if the event must never be dropped (`keep`) and is larger than `bytes_max`.
    """
    event = pack((source, kind, payload))
    if keep and len(event) > bytes_max:
        raise UsageError(
            f"publish(..., {kind!r}, keep=True): the event has {len(event)} bytes, but "
            f"session_event_bytes_max is {bytes_max}: publish a smaller payload"
        )
    return event
