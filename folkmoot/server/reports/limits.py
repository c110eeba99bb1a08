"""Combines the members' readings of the limits in `core/diagnostics/limits.py`."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from folkmoot.core.diagnostics.limits import (
    LIMITS,
    Scope,
    amount_of,
    describe,
    remedy_for,
    title_of,
)
from folkmoot.core.diagnostics.status import LimitReading
from folkmoot.server.reports.members import ClusterView


class LimitView(NamedTuple):
    """A reading, with the ID and the clock of the member that took it."""

    reading: LimitReading
    node_id: int
    unix_s: float

    @property
    def text(self) -> str:
        """The warning, without its remedy."""
        return self._place + describe(self.reading, self.unix_s)

    @property
    def is_advance_warning(self) -> bool:
        """Whether the reading needs attention, but does not affect the exit code of `check`."""
        limit, state = LIMITS[self.reading["limit"]], self.reading["state"]
        return state != "ok" and not limit.measure and not (limit.refused and state == "reached")

    @property
    def _place(self) -> str:
        is_per_server = LIMITS[self.reading["limit"]].scope is Scope.SERVER
        return f"member {self.node_id}, " if is_per_server else ""

    def row(self) -> dict[str, object]:
        """Return the reading with its texts, for the console and `check --json`."""
        return {
            **self.reading,
            "title": self._place + title_of(self.reading),
            "amount": amount_of(self.reading, self.unix_s),
            "text": self.text,
            "advice": remedy_for(self.reading),
            "is_advance_warning": self.is_advance_warning,
        }


def limits_of(view: ClusterView) -> list[LimitView]:
    """Return the readings that the caller may see, without duplicates, in the order of the table.

    Rows that only a later release knows are left out.
    """
    statuses = [view.best, *(one.reported for one in view.members)]
    readings = [
        LimitView(reading, status["node_id"], status["unix_s"])
        for status in statuses
        for reading in status["limits"]
        if reading["limit"] in LIMITS
    ]
    found: dict[tuple[str, int | str], LimitView] = {}
    source = None  # all replicated readings come from one member, because the others may lag
    for one in sorted(readings, key=lambda one: one.reading["expires_at"] or 0):
        name, scope = one.reading["limit"], LIMITS[one.reading["limit"]].scope
        if scope.is_replicated and one.node_id != (source := source or one.node_id):
            continue
        found.setdefault(
            (name, one.node_id if scope is Scope.SERVER else one.reading["client"]), one
        )
    order = list(LIMITS)
    return [found[key] for key in sorted(found, key=lambda key: (order.index(key[0]), key[1]))]


def advance_warnings(view: ClusterView) -> list[LimitView]:
    """Return the readings that need attention, but do not affect the exit code of `check`."""
    return [one for one in limits_of(view) if one.is_advance_warning]


def refusals(view: ClusterView) -> Iterator[tuple[str, str]]:
    """Yield the text and the remedy of each cluster-wide limit that is refusing work."""
    details = {one.reading["limit"]: one for one in limits_of(view)}
    for name in view.best["limits_refusing"]:
        if name in details:
            yield details[name].text, remedy_for(details[name].reading)
        else:
            text = f"the cluster has reached its limit of {name}, and refuses new ones"
            yield text, "`folkmoot doctor` shows an administrator the cause and the remedy."
