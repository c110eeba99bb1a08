"""The table of everything that fills up or expires, with the text and remedy of each warning.

Pure: no I/O, no clock, no randomness.

`core/replica/maintenance/limit_survey.py` measures the rows, and the status carries the readings.
The server's log, the metrics, `doctor`, `check`, the console and the manual all use this table.
"""

from __future__ import annotations

import enum
import re
from collections.abc import Iterable
from typing import ClassVar, NamedTuple

from folkmoot.core import lazy_attrs
from folkmoot.core.diagnostics.limit_advice import how_to_change
from folkmoot.core.diagnostics.printable import printable, shell_word
from folkmoot.core.diagnostics.sizes import size
from folkmoot.core.diagnostics.status import LimitReading
from folkmoot.core.diagnostics.trace import TraceEvent

WARNING_PERCENT = 80
WARNING_DAYS = 21
DAY_S = 86_400


class Scope(enum.Enum):
    """What a limit applies to."""

    CLUSTER = enum.auto()
    QUOTA = enum.auto()
    SERVER = enum.auto()
    CREDENTIAL = enum.auto()

    @property
    def is_replicated(self) -> bool:
        """Whether all members that are up to date report the same readings."""
        return self in (Scope.CLUSTER, Scope.QUOTA)


class Limit(NamedTuple):
    """One thing that fills up or expires."""

    scope: Scope
    title: str
    remedy: str
    """CLIENT and PREFIX are replaced with the names in a reading, if it has them."""
    refused: str = ""
    """What the whole cluster refuses at the limit. If this is set, reaching it fails `check`."""
    is_bytes: bool = False
    measure: str = ""
    """The threshold of `folkmoot check` that rates this row, if it has its own."""


def _quota(name: str, remedy: str) -> Limit:
    remedy += f", or raise the quota: `folkmoot access quota CLIENT --{name} N`."
    return Limit(Scope.QUOTA, f"quota of {name}", remedy, is_bytes=name == "bytes")


_DELETE = (
    "Delete obsolete resources (start with `folkmoot resource delete --prefix PREFIX --dry-run`)"
)
_CLOSE = "Close unused clients or restart their programs (`folkmoot status --sessions` lists them)"
_REVOKE = "Revoke unused leases (`folkmoot lease ls`, `folkmoot lease revoke NUMBER`)"
_SHRINK = "Delete data (`folkmoot ls --sort size`)"

LIMITS = {
    "resources": Limit(
        Scope.CLUSTER,
        "resources",
        f"{_DELETE}; {how_to_change('resources_max')}.",
        refused="new resources, including idle locks and empty queues,",
    ),
    "sessions": Limit(
        Scope.CLUSTER,
        "sessions",
        f"{_CLOSE}. If a client has stopped, run `folkmoot session end ID`. "
        "An address with many sessions cannot use the last quarter of the limit; "
        f"{how_to_change('sessions_max')}.",
        refused="new sessions",
    ),
    "leases": Limit(
        Scope.CLUSTER, "leases", f"{_REVOKE}, or use shorter TTLs.", refused="new leases"
    ),
    "tokens": Limit(
        Scope.CLUSTER,
        "access tokens",
        "Revoke unused tokens (`folkmoot token ls`, `folkmoot token revoke ID`).",
        refused="new tokens",
    ),
    "rules": Limit(
        Scope.CLUSTER,
        "access rules",
        "Replace similar rules with one pattern (`folkmoot access ls`, "
        "`folkmoot access allow WHO WHAT ACTION`, `folkmoot access remove WHO WHAT`).",
        refused="new rules",
    ),
    "quotas": Limit(
        Scope.CLUSTER,
        "quota patterns",
        "Replace similar quotas with one pattern (`folkmoot access ls`, "
        "`folkmoot access quota WHO`). The amount `none` removes a limit.",
        refused="new quota patterns",
    ),
    "unacknowledged": Limit(
        Scope.CLUSTER,
        "unacknowledged results and events",
        "Repair or stop the clients with a backlog (`folkmoot status --sessions`). At "
        f"the limit, they are slowed down and miss events; {how_to_change('kept_bytes_max')}.",
        is_bytes=True,
    ),
    "deadlock_claims": Limit(
        Scope.CLUSTER,
        "claims tracked for deadlock detection",
        "Let fewer tasks wait while they hold a lock. At the limit, new deadlocks go undetected.",
    ),
    "quota_sessions": _quota("sessions", _CLOSE),
    "quota_leases": _quota("leases", _REVOKE),
    "quota_resources": _quota("resources", _DELETE),
    "quota_bytes": _quota("bytes", _SHRINK),
    "quota_watches": _quota("watches", "Close unused watches and views"),
    "connections": Limit(
        Scope.SERVER,
        "connections",
        f"{_CLOSE}, or raise limits.connections_max and `ulimit -n`.",
        measure="clients",
    ),
    "memory": Limit(
        Scope.SERVER,
        "memory",
        f"{_SHRINK} and restart the server to release the memory, or add memory.",
        is_bytes=True,
    ),
    "disk": Limit(Scope.SERVER, "disk capacity", f"{_SHRINK}, or enlarge the disk.", is_bytes=True),
    "server_certificate": Limit(
        Scope.SERVER,
        "server certificate or CA",
        "Run `folkmoot certs issue node NAME` with the same name and hosts as before, and replace "
        "the server's files; no restart is needed. `folkmoot certs show PATH` shows the name, and "
        "whether the CA expires first.",
        measure="certificate",
    ),
    "client_certificate": Limit(
        Scope.CREDENTIAL,
        "certificate or CA",
        "Run `folkmoot certs issue client CLIENT`, and replace the client's files; no restart is "
        "needed. `folkmoot certs show PATH` shows whether the CA expires first.",
    ),
    "client_token": Limit(
        Scope.CREDENTIAL,
        "token",
        "Run `folkmoot token issue CLIENT`. Write the new token to the client's tls.token_file, "
        "or restart the client with it. If the client is retired, revoke its token.",
    ),
}


def usage_reading(limit: str, used: int, maximum: int, client: str = "") -> LimitReading:
    """Return the reading of something that fills up."""
    is_near = 100 * used >= WARNING_PERCENT * maximum
    return {
        "limit": limit,
        "state": "reached" if used >= maximum else "near" if is_near else "ok",
        "used": used,
        "max": maximum,
        "expires_at": None,
        "client": client,
        "prefix": "",
    }


def expiry_reading(limit: str, expires_at: float, unix_s: float, client: str = "") -> LimitReading:
    """Return the reading of something that expires, at the time `unix_s`."""
    is_near = expires_at - unix_s <= WARNING_DAYS * DAY_S
    return usage_reading(limit, 0, 0, client) | {
        "state": "reached" if expires_at <= unix_s else "near" if is_near else "ok",
        "expires_at": expires_at,
    }


def without_names(readings: Iterable[LimitReading]) -> list[LimitReading]:
    """Return the first, and therefore worst, reading of each limit, without client or prefix."""
    worst: dict[str, LimitReading] = {}
    for one in readings:
        worst.setdefault(one["limit"], one | {"client": "", "prefix": ""})
    return list(worst.values())


def for_other_servers(readings: Iterable[LimitReading]) -> list[LimitReading]:
    """Return the readings that another member's console cannot take itself, without names."""
    return without_names(one for one in readings if not LIMITS[one["limit"]].scope.is_replicated)


def title_of(reading: LimitReading) -> str:
    """Return what a reading measures, such as "token of 'client/billing'"."""
    limit = LIMITS[reading["limit"]]
    client = repr(reading["client"]) if reading["client"] else "a client"
    owners = {Scope.QUOTA: f" for {client}", Scope.CREDENTIAL: f" of {client}"}
    return limit.title + owners.get(limit.scope, "")


def amount_of(reading: LimitReading, unix_s: float) -> str:
    """Return how much is used, or how much time is left at `unix_s`."""
    if reading["expires_at"] is not None:
        left_s = reading["expires_at"] - unix_s
        for unit, unit_s in ("days", DAY_S), ("hours", 3600), ("minutes", 60):
            if left_s >= 2 * unit_s:
                return f"expires in {left_s // unit_s:,.0f} {unit}"
        return f"expires in {left_s:.0f} s" if left_s > 0 else "has expired"
    used, maximum = reading["used"], reading["max"]
    show = size if LIMITS[reading["limit"]].is_bytes else "{:,}".format
    return f"{show(used)} of {show(maximum)} used ({100 * used // maximum}%)"


def largest_user_of(reading: LimitReading) -> str:
    """Return a clause that names the prefix and the client that use the most, if they are known."""
    text = f", top prefix {reading['prefix']!r}" if reading["prefix"] else ""
    if reading["client"] and LIMITS[reading["limit"]].scope in (Scope.CLUSTER, Scope.SERVER):
        text += f", top client {reading['client']!r}"
    return text


def describe(reading: LimitReading, unix_s: float) -> str:
    """Return the text of a reading's warning, without the remedy."""
    text = f"{title_of(reading)}: {amount_of(reading, unix_s)}{largest_user_of(reading)}"
    refused = LIMITS[reading["limit"]].refused
    return f"{text}; {refused} are refused" if refused and reading["state"] == "reached" else text


def remedy_for(reading: LimitReading) -> str:
    """Return the remedy of a reading's limit, with its client and prefix filled in."""
    names = {"CLIENT": reading["client"].removeprefix("client/"), "PREFIX": reading["prefix"]}
    remedy = LIMITS[reading["limit"]].remedy
    if "CLIENT" in remedy and not reading["client"]:
        remedy = f"`folkmoot doctor` names the client. {remedy}"
    return re.sub("CLIENT|PREFIX", lambda word: shell_word(names[word[0]], word[0]), remedy)


@lazy_attrs.frozen
class LimitWarning(TraceEvent):
    """A limit is near, or has been reached."""

    severity: ClassVar[str] = "warning"
    reading: LimitReading
    unix_s: float

    def __str__(self) -> str:
        text = f"{describe(self.reading, self.unix_s)}. {remedy_for(self.reading)}"
        return printable(text, keep="\\")  # the names are quoted, with their backslashes escaped
