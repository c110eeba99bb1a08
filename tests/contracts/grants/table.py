"""The contract: what each ending does to each form of holding."""

from typing import NamedTuple


class Outcome(NamedTuple):
    told: bool
    """Whether the holder was cancelled or interrupted, or saw that its grant is lost."""
    awaited: bool | None
    """Whether the ending waited for the holder's cleanup. None: the two race."""
    write: str | None
    """The fate of the cleanup's fenced write. None: the process ended first."""
    error: str | None
    """What the form raised."""
    next: str | None
    """When the next waiter proceeds."""
    cleanup: str | None = None
    """What the cleanup's own acquisition raised."""


AFTER = "after the cleanup"
AT_ONCE = "before the cleanup"
HEIR = "after the heir"
LEASE = "when the lease ends"
BLOCKED = "not yet"

RELEASED = Outcome(False, False, "applied", None, AFTER)
RULES = {
    "release": RELEASED,
    "close": Outcome(True, True, "applied", "lost: closed", AFTER),
    "exit": Outcome(True, True, "applied", None, AFTER),
    "hand-over": Outcome(True, True, "applied", "lost: handed over", HEIR),
    "expiry": Outcome(True, False, "refused", "lost: expired", AT_ONCE),
    "eviction": Outcome(True, False, "refused", "lost: evicted", AT_ONCE),
    "deletion": Outcome(True, False, "refused", "lost: deleted", "ResourceDeleted"),
    "fork": RELEASED,
    "interrupt": Outcome(True, False, "applied", "interrupt", AFTER),
    "collection": RELEASED,
}

_NORMAL = "release fork collection"
_LOSS = "expiry eviction deletion"
_STOP = "close hand-over"
_MUTEX = "mutex mutex.acquire mutex.passed"
_EMBEDDED = "memory directory"

# Each row selects cells by the values of some axes. Later rows override earlier ones.
BY_FORM = [
    # No ending waits for a bare acquire(), except that a thread gets half a second at exit.
    ({"form": "acquire discarded", "ending": _STOP}, {"awaited": False, "write": "refused"}),
    ({"form": "acquire discarded", "ending": "close"}, {"next": AT_ONCE}),
    ({"form": "acquire", "ending": f"{_STOP} {_LOSS}"}, {"error": "NotHeld"}),
    (
        {"form": "acquire discarded", "ending": "exit", "runtime": "threads"},
        {"awaited": False, "write": None, "next": BLOCKED},
    ),
    # A grant that the program has dropped tells nobody, and lasts as long as the cluster.
    ({"form": "discarded", "ending": f"{_STOP} {_LOSS}"}, {"told": False, "error": None}),
    ({"form": "discarded", "ending": "exit", "runtime": "threads"}, {"told": False}),
    ({"form": "discarded", "ending": f"{_NORMAL} interrupt"}, {"next": BLOCKED}),
    (
        {"form": "discarded", "ending": "collection", "runtime": "threads"},
        {"write": "refused", "next": AT_ONCE},
    ),
    # A lease outlives its client, and the loss of one of its grants.
    ({"form": "lease", "ending": "close"}, {"next": LEASE}),
    ({"form": "lease leased", "ending": "hand-over"}, {"next": LEASE}),
    ({"form": "lease", "ending": "eviction"}, {"error": "lost: revoked"}),
    ({"form": "lease", "ending": "deletion"}, {"told": False, "error": None}),
    # A campaign reports the end of each term to its functions. The other loops try again.
    ({"form": "campaign", "ending": f"{_NORMAL} {_STOP} {_LOSS}"}, {"told": True, "error": None}),
    ({"form": "run worker", "ending": _STOP}, {"error": "ClosedError"}),
    ({"form": "run worker", "ending": "expiry eviction"}, {"error": None}),
    ({"form": "run worker", "ending": "deletion"}, {"error": "ResourceDeleted"}),
    # A background worker has no caller to raise to.
    ({"form": "pool shard", "ending": f"{_STOP} {_LOSS}"}, {"error": None}),
    # A job is done once, and is not handed over.
    ({"kind": "queue", "ending": _NORMAL}, {"next": BLOCKED}),
    ({"form": "job worker pool", "ending": "hand-over"}, {"next": AFTER}),
    # Nor is a pool's slot.
    ({"form": "slots", "ending": "hand-over"}, {"next": AFTER}),
    # A cleanup can acquire, except during a hand-over, which refuses at once.
    ({"cleanup": "lock task thread condition", "ending": "hand-over"}, {"cleanup": "ClosedError"}),
    # Without a shield, a cleanup can await only on asyncio, and only while the grant is held.
    ({"cleanup": "unshielded", "runtime": "trio"}, {"write": "cancelled"}),
    (
        {"cleanup": "unshielded", "ending": _LOSS},
        {"write": "cancelled", "awaited": None, "next": None},
    ),
]

BY_URL = [
    # On shared://, a grant is held through any stall. The other forms ask for heartbeats.
    ({"url": "shared", "form": _MUTEX, "ending": "expiry"}, RELEASED._asdict()),
    # A grant that a running thread keeps at exit passes on as soon as the process has gone.
    (
        {"url": "shared", "form": "acquire discarded", "ending": "exit", "runtime": "threads"},
        {"next": AT_ONCE},
    ),
    # An embedded cluster ends with its only client, so there is no next waiter.
    ({"url": _EMBEDDED, "ending": f"{_STOP} exit collection"}, {"next": None}),
]

IMPOSSIBLE = [
    {"form": _MUTEX, "runtime": "asyncio trio"},  # the async API has no mutex
    {"cleanup": "thread condition", "runtime": "asyncio trio"},
    {"cleanup": "task unshielded", "runtime": "threads"},
    # Folkmoot cancels no bare acquire(), and a campaign cleans up in `on_lost`.
    {"cleanup": "unshielded", "form": "acquire discarded campaign"},
    {"cleanup": "unshielded", "form": "lease", "ending": "deletion"},
    {"form": "copy", "url": _EMBEDDED},  # an embedded cluster cannot be pickled
    {"form": "job worker pool", "ending": "eviction"},  # there is no such operation
]


def matches(cell, selection):
    return all(getattr(cell, axis) in values.split() for axis, values in selection.items())


def expected(cell):
    outcome = RULES[cell.ending]
    for selection, changes in (*BY_FORM, *BY_URL):
        if matches(cell, selection):
            outcome = outcome._replace(**changes)
    return outcome
