"""The findings of `folkmoot doctor` on stalled processes that keep their grants."""

from __future__ import annotations

from typing import Any

from folkmoot.server.reports.diagnosis import Finding
from folkmoot.server.reports.problems import State
from folkmoot.server.reports.queues import LISTED_MAX, Ask

_GRANTS = ("holds", "items")
"""The words under which machines count a session's grants and jobs (`Machine.owned_by`)."""
_ADVICE = (
    "Its process is stopped, or in a call that keeps the GIL. It keeps these until it continues or "
    "exits, so kill it if it hangs. To limit how long a process can hold a grant, pass ttl=."
)


async def diagnose_silent_holders(ask: Ask) -> list[Finding]:
    """Return a warning for each of the longest silent holders. Needs `admin`."""
    sessions = sorted(filter(_is_silent, await ask("sessions")), key=lambda one: -one["silent_ms"])
    findings: list[Finding] = []
    for session in sessions:
        number = session["session_id"]
        owners = await ask("owners", number - 1, "", 1)
        owned = owners[0]["owns"] if owners and owners[0]["session_id"] == number else []
        if names := [one["name"] for one in owned if one["counts"].keys() & _GRANTS]:
            text = (
                f"{session['name']} (session {number}) has been silent for "
                f"{session['silent_ms'] / 1000:,.0f} s, and holds {_listed(names)}"
            )
            findings.append(Finding(State.WARNING, "silent holder", text, _ADVICE))
        if len(findings) == LISTED_MAX:
            break
    return findings


def _is_silent(session: dict[str, Any]) -> bool:
    return bool(session["lifetime"] == "process" and session["silent_ms"] > session["timeout_ms"])


def _listed(names: list[str]) -> str:
    shown, more = ", ".join(map(repr, names[:LISTED_MAX])), len(names) - LISTED_MAX
    return f"{shown} and {more} more" if more > 0 else shown
