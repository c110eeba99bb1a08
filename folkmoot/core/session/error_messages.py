"""Client-side wording of the errors that the built-in state machines raise.

Pure: no I/O, no clock, no randomness.

A message raised while applying the log is replicated state: sessions store it, and its length
counts against `session_result_bytes_max`. Changing it could make two releases diverge, so the
client rewords it on arrival and adds the resource's name. Other messages pass through unchanged.
"""

from __future__ import annotations

import re

from folkmoot.core import errors
from folkmoot.core.diagnostics.rescue_advice import index_in, rescue_command

_NOT_HELD = "the grant with token {1} is not held by session {0}; it was released or lost"

_MESSAGES: dict[type[errors.FolkmootError], dict[str, str]] = {
    errors.BadCommand: {
        r"(.+) is no integer: set it anew": (
            "the value of {0} is not an integer; overwrite it with set()"
        ),
        r"(?s).* has no command 'folkmoot_add_ttl'.*": (
            "extend(add=True) needs a newer release: upgrade all servers, or omit add= to replace "
            "the TTL"
        ),
        r"(?s).* has no command 'folkmoot_add_expiring'.*": (
            "add() with an expiry needs a newer release: upgrade all servers"
        ),
        r"(?s).* has no command 'folkmoot_add_ensuring_expiry'.*": (
            "add(ensure_expiry=True) needs release 0.8.0 or later: upgrade all servers"
        ),
        r"(?s).* has no command 'folkmoot_delete_if'.*": (
            "delete(if_value=) needs a newer release: upgrade all servers, or use if_version="
        ),
        r"(?s).* has no command 'folkmoot_delete_many'.*": (
            "delete_many() needs a newer release: upgrade all servers, or call delete() per key"
        ),
        r"(?s).* has no command 'folkmoot_touch_if'.*": (
            "a conditional touch() needs a newer release: upgrade all servers, or use replace()"
        ),
    },
    errors.BarrierBroken: {
        r"the barrier was aborted: `reset` mends it": "aborted; call reset() to use it again",
    },
    errors.ConditionFailed: {
        r"'' has version (\d+), not (\d+)": (
            "the value has version {0}, not {1} (0 means unset); read it again and retry"
        ),
        r"(.+) has version (\d+), not (\d+)": (
            "key {0} has version {1}, not {2} (0 means absent); read it again and retry"
        ),
        r"there is another (.+) already; if its process has died, .+": (
            "the member name {0} is in use; choose another, or use join(timeout=10) to wait for "
            "a crashed member to expire"
        ),
        r"it counts (\d+) in all, not (\d+): was it used before\? .+": (
            "already initialized with count={0}, not {1}; use a new name, or call reset({1})"
        ),
        # Tree.create() recognizes this error by its last word (NO_PARENT_ENDING).
        r"(.+) has no parent: make (.+) first": (
            "{0} has no parent; pass parents=True, or create {1} first"
        ),
        r"(.+) goes with a session, so it can have no children": (
            "{0} was created with owned=True, so it cannot have children"
        ),
        r"(.+) has children: delete it with them": (
            "{0} has children; pass recursive=True to delete them too"
        ),
    },
    errors.Deadlock: {
        r"this task would wait for ever: for (.+)": "deadlock: this task would wait for {0}",
    },
    errors.Fenced: {
        r"the grant with token (\d+) of resource (\d+) has ended: nothing was written": (
            "the grant passed as fence= (token {0} of resource {1}) has ended, so nothing was "
            "written; acquire it again before retrying"
        ),
    },
    errors.LimitExceeded: {
        r"session (\d+) owns (\d+) keys of this already": (
            "session {0} owns {1} entries, which is the limit; delete some, or use ttl= instead"
        ),
        r"(.+ has reached its quota of \d+ bytes): give some up, or (.+)": (
            "{0}: delete data, or {1}. A map's history also counts, even after clear(); an "
            "administrator can drop it with `folkmoot configure NAME history=0`"
        ),
        r"the queue has (\d+) items, which is its size": (
            "full (size={0}); retry later, or raise the size with limit()"
        ),
        r"(\d+) items are worked on already: try again later": (
            "the limit of {0} items in progress is reached; retry later"
        ),
        r"(\d+) permits are wanted, and there are (\d+)": (
            "requested permits={0}, but the size is {1}; request fewer, or call resize()"
        ),
        r"(\d+) at once are more than the burst of (\d+)": (
            "requested {0} permits, but burst={1}; request fewer at a time"
        ),
    },
    errors.NotDone: {
        r"('\w+') of .+ has nothing to do: a condition does not hold, or it is so already": (
            "{0} has nothing to do (its condition failed, or it would change nothing), so the "
            "transaction was aborted"
        ),
    },
    errors.NotHeld: {
        r"session (\d+) holds nothing under token (\d+)": _NOT_HELD,
        r"session (\d+) works on nothing under token (\d+)": _NOT_HELD,
        r"no such party of session \d+ is inside": "this party is not inside; call enter() first",
    },
    errors.OutOfBounds: {
        r"(-?\d+) is not within (-?\d+) to (-?\d+): it stays (-?\d+)": (
            "{0} is outside the bounds ({1}, {2}); the value is still {3}"
        ),
        r"no value lies between (-?\d+) and 9223372036854775807 and within (-?\d+) to (-?\d+)": (
            "at_least={0} is outside the bounds ({1}, {2}); widen them with configure()"
        ),
        r"no value lies between -9223372036854775808 and (-?\d+) and within (-?\d+) to (-?\d+)": (
            "at_most={0} is outside the bounds ({1}, {2}); widen them with configure()"
        ),
        r"there is no position (-?\d+) in a list of (\d+)": (
            "index {0} is out of range for length {1}"
        ),
    },
}
"""For each error class: patterns of replicated messages, and what the user sees instead."""


def with_rescue_advice(message: str) -> str:
    """Add to the message about a broken resource how its state can be saved."""
    if (index := index_in(message)) is None:
        return message
    advice = (
        ". Deleting it discards its earlier state. To save that first, run this on a server's "
        f"data directory: {rescue_command(index)}"
    )
    return message.removesuffix(advice) + advice


def reword(error: errors.FolkmootError, type_name: str, name: str) -> None:
    """Replace a known replicated message in place. The class, code and data stay the same."""
    if type(error) is errors.ResourceBroken:
        error.args = (with_rescue_advice(error.args[0]),)
    for pattern, template in _MESSAGES.get(type(error), {}).items():
        if match := re.fullmatch(pattern, error.args[0]):
            resource = f"{type_name.replace('_', ' ')} {name!r}: " if name else ""
            error.args = (resource + template.format(*match.groups()),)
            return
