"""Options that many primitives share, such as timeouts and TTLs, and their validation."""

from __future__ import annotations

import math
from contextlib import suppress
from enum import Enum
from numbers import Real
from typing import TYPE_CHECKING, Any, Protocol, TypedDict, TypeVar, runtime_checkable

from folkmoot.client.resource import Fence as Fence
from folkmoot.core.errors import UsageError
from folkmoot.core.types import (
    DURATION_MAX_S,
    Consistency,
    Duration,
    integer,
    plain_scalar,
    seconds,
)
from folkmoot.primitives.maps._expiry import EPOCH

# Unlike `type[V]`, `TypeForm[V]` (PEP 747) also matches a union or a `Literal`. Each factory has an
# overload for both, because an older type checker infers only the default of `Form` from it.
if TYPE_CHECKING:
    from typing_extensions import TypeForm as TypeForm
    from typing_extensions import TypeVar as TypeVarWithDefault

    Form = TypeVarWithDefault("Form", default=Any)
else:
    TypeForm, Form = type, TypeVar("Form")

T = TypeVar("T")

EXPIRES_AT_MIN_S = 1_000_000_000
"""September 2001. A smaller number is probably a duration, or a date such as 20270101."""
_UNIX_MAX_S = 253_402_387_200
"""The end of the year 9999 in any time zone. A larger number is probably in milliseconds."""


class _Omitted(Enum):
    OMITTED = 0

    def __repr__(self) -> str:
        return "OMITTED"


OMITTED: Any = _Omitted.OMITTED
"""The default of an argument whose omission differs from an explicit None."""


def selection(argument: T | None, proxy: object, call: str, effect: str) -> T | None:
    """Return the argument that narrows a call, or None (match everything) if it was omitted.

    An explicit None raises UsageError, because it may be the result of a failed look-up.
    """
    if argument is None:
        raise UsageError(
            f"{proxy!r}: {call} is refused: check for None first, or omit the argument for a call "
            f"that {effect}"
        )
    return None if argument is OMITTED else argument


def required_version(if_version: int | None, least: int = 0) -> int:
    """Validate an `if_version=` that was not omitted. `least` is 0 if the key may be absent."""
    if if_version is None:
        absent = "" if least else ", 0 to require that the key is absent"
        raise UsageError(
            f"if_version=None would check nothing: pass the version that you read{absent}, or "
            "omit the argument to write unconditionally"
        )
    return integer(if_version, "if_version", least)


def is_owned(owned: object) -> bool:
    """Validate `owned=`. A grant or lease would be true, but the key would not end with it."""
    if type(flag := plain_scalar(owned)) is not bool:
        raise UsageError(
            f"owned={owned!r}: expected True or False. True ties the data to this client's "
            "session; to end it together with a grant, give both the same lease=, and revoke that"
        )
    return flag


@runtime_checkable
class DateTime(Protocol):
    """The methods of `datetime` that expiry times need.

    Primitives avoid importing `datetime` itself, because it gives access to the wall clock.
    """

    def timestamp(self) -> float:
        """Return the Unix time in seconds."""

    def utcoffset(self) -> object:
        """Return `None` if there is no time zone."""


Timestamp = float | DateTime
"""A Unix time in seconds, or an aware `datetime`."""


class ReadOptions(TypedDict, total=False):
    """Keyword arguments that every read accepts."""

    consistency: Consistency | str
    """One of `"linearizable"` (the default), `"lease"` and `"sequential"`."""
    at_least: int
    """The oldest revision that the result may reflect, such as that of another process's write."""
    timeout: Duration | None
    """Seconds to wait before raising `OperationTimeout`. The default is
    `client.operation_timeout_s`, or no limit if that is not set.
    """


class WriteOptions(TypedDict, total=False):
    """Keyword arguments that writes accept."""

    fence: Fence | None
    """A grant that must still be held. Otherwise the write raises `Fenced`."""
    timeout: Duration | None
    """Seconds to wait before raising `OperationTimeout` (not applied) or `OutcomeUnknown` (possibly
    applied). The default is `client.operation_timeout_s`. If that is not set, the call waits for as
    long as the session lasts.
    """


def time_to_live(ttl: Duration | None, expires_at: Timestamp | None = None) -> int:
    """Validate an expiry, and encode it as the single integer that machines accept.

    The result is 0 for no expiry, the TTL in ms, or `EPOCH` minus the Unix time in ms.
    """
    if expires_at is not None:
        if ttl is not None:
            raise UsageError(f"ttl={ttl!r}, expires_at={expires_at!r}: pass only one of them")
        return EPOCH - _unix_ms(expires_at)
    if ttl is None:
        return 0
    try:
        ttl_s = seconds(ttl)
    except UsageError:
        ttl_s = 0
    if not ttl_s:
        raise UsageError(
            f"ttl={ttl!r}: expected a number of seconds above zero (at most "
            f"{DURATION_MAX_S:,.0f}) or a timedelta; None means no limit"
        )
    return max(1, round(ttl_s * 1000))


def _unix_ms(expires_at: object) -> int:
    unix_s, least_s = math.nan, EXPIRES_AT_MIN_S
    if isinstance(expires_at, DateTime):
        if expires_at.utcoffset() is None:
            raise UsageError(f"expires_at={expires_at!r} has no time zone: pass an aware datetime")
        unix_s, least_s = max(expires_at.timestamp(), 0), 0
    elif isinstance(expires_at, Real) and not isinstance(expires_at, bool):
        with suppress(OverflowError):
            unix_s = float(expires_at)
    if not least_s <= unix_s <= _UNIX_MAX_S:
        raise UsageError(
            f"expires_at={expires_at!r}: expected a Unix time in seconds (at least "
            f"{EXPIRES_AT_MIN_S:,}, at most {_UNIX_MAX_S:,}) or an aware datetime; for a "
            "duration, use ttl="
        )
    return round(unix_s * 1000)
