"""Defects that once let a client stop servers, planted again for as long as a `with` block lasts.

A fuzzer that finds nothing proves nothing, so test_fuzz.py has it find each of these.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from typing import Any
from unittest import mock

import attrs

from folkmoot.core.errors import BadCommand, ConfigError
from folkmoot.core.replica.admin.dispatch import ADMIN_OPERATIONS
from folkmoot.core.replica.serving.sessions import ClientSessions
from folkmoot.core.state import deadlines
from folkmoot.core.state.apply_results import Opened
from folkmoot.core.state.contract.signature import Between, Operation
from folkmoot.core.state.resources.resource_types import ResourceTypes
from folkmoot.primitives.locking.lock_machine import LockMachine

PLANTED: dict[str, list[tuple[Any, str, Any]]] = {}


@contextlib.contextmanager
def planted(name: str) -> Iterator[None]:
    """Run the block with one of the defects."""
    with contextlib.ExitStack() as stack:
        for target, attribute, broken in PLANTED[name]:
            stack.enter_context(mock.patch.object(target, attribute, broken))
        yield


def plants(target: Any, attribute: str, name: str = "") -> Callable[..., Any]:
    """Make the decorated function a defect, or a part of the one with this name."""

    def register(broken: Callable[..., Any]) -> Callable[..., Any]:
        PLANTED.setdefault(name or broken.__name__, []).append((target, attribute, broken))
        return broken

    return register


_check = Operation.check


@plants(Operation, "check")
def questions_of_operators_not_checked(self: Operation, args: list[Any]) -> None:
    """`sessions [-1]`: a negative number reaches `islice`."""
    if self is not ADMIN_OPERATIONS["sessions"] or [*map(type, args)] != [int]:
        _check(self, args)


_session_opened = ClientSessions.session_opened


@plants(ClientSessions, "session_opened")
def opened_session_taken_to_live(self: ClientSessions, opened: Opened) -> None:
    """A session that is opened again may have ended in the same batch."""
    if opened.refused is None and opened.secret_hash in self._opening:
        assert self._member.multiplexer.sessions.get(opened.session_id) is not None
    _session_opened(self, opened)


@plants(Between, "under")
def numbers_without_a_range(self: Between, limits: Any) -> Callable[[int], None]:
    """Log time and a timeout add up to more than 64 bits, and no snapshot can carry it."""
    return lambda value: None


PLANTED["numbers_without_a_range"].append((deadlines, "TIME_MAX", 1 << 80))


@plants(Operation, "under", "numbers_without_a_range")
def _under(self: Operation, limits: Any) -> Operation:
    """What was made before the defect was planted does not have it."""
    parameters = tuple((name, rule.under(limits)) for name, rule in self.parameters)
    return attrs.evolve(self, parameters=parameters)


@plants(ResourceTypes, "try_machine", "settings_that_cannot_be_sorted")
def _try_machine(self: ResourceTypes, type_name: str, config: dict[str, Any]) -> Any:
    try:
        return self.new_machine(type_name, config)
    except ConfigError as error:
        raise BadCommand(str(error)) from error


@plants(ResourceTypes, "check", "settings_that_cannot_be_sorted")
def _check_nothing(self: ResourceTypes, *reference: Any) -> None: ...


_make_lock = LockMachine.__init__


@plants(LockMachine, "__init__", "settings_that_cannot_be_sorted")
def _sort_settings(self: LockMachine, config: dict[Any, Any]) -> None:
    """A configuration with a str and a bytes key reaches `sorted`."""
    sorted(config)
    _make_lock(self, config)
