"""How a bug is planted: a function takes the place of one of the product's for a `with` block."""

from __future__ import annotations

import contextlib
import enum
import inspect
from collections.abc import Callable, Iterator
from typing import Any, TypeVar
from unittest import mock

import attrs

_Function = TypeVar("_Function", bound=Callable[..., Any])


class Hidden(enum.StrEnum):
    """Why no random run can show a twin. That it needs a rare schedule is not a reason."""

    NOT_RUN = "code not simulated"
    """It is in real files, real clocks, the client's event loop or a proxy."""
    NOT_PROVOKED = "cause not simulated"
    """It needs a forged message, a caller that breaks the protocol, or damaged or old files."""
    ONLY_SLOWER = "only slower"
    """It costs time, messages or space, but answers stay right and a healed cluster recovers."""


@attrs.frozen
class Twin:
    """The product with one rule broken."""

    test: str
    """The name of a test that fails with it; empty where only random runs are meant to."""
    hidden: Hidden | None
    changes: str
    """The simulator's `--with` option for the random runs that can reach the bug."""
    patches: list[tuple[object, str, object]] = attrs.Factory(list)


TWINS: dict[str, Twin] = {}


def plants(
    target: object,
    attribute: str,
    *,
    test: str = "",
    hidden: Hidden | None = None,
    changes: str = "nothing",
    part_of: str = "",
) -> Callable[[_Function], _Function]:
    """Register a twin, named like the decorated function, which replaces `target.attribute`.

    A twin that replaces several things names itself in `part_of` from the second on.
    """

    def register(broken: _Function) -> _Function:
        name = part_of or broken.__name__
        if not part_of:
            assert name not in TWINS, f"there are two twins called {name}"
            TWINS[name] = Twin(test, hidden, changes)
        kind = type(inspect.getattr_static(target, attribute))
        replacement = kind(broken) if kind in (property, classmethod) else broken
        TWINS[name].patches.append((target, attribute, replacement))
        return broken

    return register


@contextlib.contextmanager
def planted(*names: str) -> Iterator[None]:
    """Run the block with these twins in the place of the product."""
    with contextlib.ExitStack() as stack:
        for name in names:
            for patch in TWINS[name].patches:
                stack.enter_context(mock.patch.object(*patch))
        yield
