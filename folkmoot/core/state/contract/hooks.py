"""Tell a custom machine's hooks from unrelated members that have the same names.

Pure: no I/O, no clock, no randomness. `Machine` gained its optional hooks after users had written
subclasses, so a subclass may have a command `draft` or an attribute `owned_by`. Such a member
shadows the hook, and the server uses the default instead. Future hooks start with `folkmoot_`.
"""

from __future__ import annotations

import dis
import inspect
from functools import lru_cache
from itertools import chain, pairwise
from types import CodeType, FunctionType
from typing import Any

from folkmoot.core.errors import UsageError
from folkmoot.core.state.contract.signature import signature_of

_OPTIONAL = frozenset(
    {"count_claims", "draft", "events_of", "hand_over", "has_claim", "held_up", "is_before"}
    | {"keeps_open", "owned_by", "session_offered", "watches_of"}
    | {"snapshot_bytes", "stays_until", "stored_bytes"}
)
_CALLBACKS = "session_ended", "on_deadline", "cut_subscriptions"
"""Hooks that take a context, as commands do. A machine may therefore also mark them `@command`."""
_REQUIRED = (
    *("holds_grant", "idle", "trim"),
    *("snapshot", "restore", "restore_item", "remainder", "restore_remainder"),
)
ASSIGNABLE = object()
"""Replaces a read-only default property in a class whose instances assign to that name."""


class Unshadowed:
    """A view of a machine whose class uses the names of optional hooks for other purposes.

    Those names resolve to the default hooks of `Machine`. All other attributes are the machine's.
    """

    def __init__(self, machine: Any) -> None:
        self._machine = machine

    def __getattr__(self, name: str) -> Any:
        default = self._machine.folkmoot_shadowed.get(name)
        return getattr(self._machine, name) if default is None else default.__get__(self)


def shadowed_hooks(kind: type, root: type) -> dict[str, Any]:
    """Find the optional hooks whose names the class `kind` uses for something else.

    Returns their default implementations from the base class `root`, by name.
    """
    methods = [one for base in kind.__mro__ for one in vars(base).values()]
    assigned = set(chain.from_iterable(map(_assigned_by, methods)))
    found = {}
    for name in sorted(_OPTIONAL):
        own, default = inspect.getattr_static(kind, name), vars(root)[name]
        if name in assigned if own is default else not _implements(kind, name, default):
            found[name] = default
    return found


def check_hooks(kind: Any) -> None:
    """Raise UsageError if a machine class reuses the name of a hook that servers must call.

    This covers the mandatory hooks, and any optional hook that a base class implements. The server
    cannot fall back to the default for these.
    """
    hidden = [name for name in (*_CALLBACKS, *_REQUIRED) if not callable(getattr(kind, name))]
    hidden += [name for name in _CALLBACKS if name in kind.queries]
    hidden += [name for name in _REQUIRED if name in kind.commands or name in kind.queries]
    hidden += [
        name
        for name, default in kind.folkmoot_shadowed.items()
        for base in kind.__mro__
        if vars(base).get(name, default) is not default and _implements(base, name, default)
    ]
    if hidden:
        raise UsageError(
            f"{kind.__name__}.{hidden[0]} hides a hook of its base class that servers call. "
            "Rename it, or define it like the hook."
        )


def _implements(kind: type, name: str, default: Any) -> bool:
    """Return whether the attribute `name` of `kind` can serve as the hook `default`.

    An attribute cannot if, for example, it takes other arguments, or is a command or query.
    """
    own = inspect.getattr_static(kind, name)
    if isinstance(default, property):
        return own is not ASSIGNABLE and not callable(own)
    if not isinstance(own, FunctionType):
        return callable(getattr(kind, name))
    try:
        signature_of(own, follow_wrapped=False).bind(*range(default.__code__.co_argcount))
    except TypeError:
        return False
    return not hasattr(own, "folkmoot_operation")


def _assigned_by(function: object) -> frozenset[str]:
    """Return the names of the attributes that a method assigns on `self`.

    To save time, the result is empty if the method does not mention any optional hook's name.
    """
    if isinstance(function, FunctionType):
        function = inspect.unwrap(function)
    code = function.__code__ if isinstance(function, FunctionType) else None
    if code is None or not code.co_argcount or _OPTIONAL.isdisjoint(code.co_names):
        return frozenset()
    return _assigned_in(code)


@lru_cache(maxsize=256)  # each subclass asks about the methods that it inherits
def _assigned_in(code: CodeType) -> frozenset[str]:
    itself, steps = code.co_varnames[0], pairwise(dis.get_instructions(code))
    return frozenset(
        store.argval
        for load, store in steps
        if store.opname == "STORE_ATTR"
        # From 3.13 on one instruction may load two variables.
        and (load.argval[-1] if type(load.argval) is tuple else load.argval) == itself
    )
