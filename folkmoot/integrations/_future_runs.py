"""Reports the runs that a scheduler recorded while its clock was ahead.

They are not discarded automatically: if this host's clock is the wrong one, jobs would run twice.
"""

from __future__ import annotations

import shlex
from collections.abc import Mapping

from folkmoot.primitives.messaging.schedule import AHEAD_S


def describe_future_runs(map_name: str, runs: Mapping[str, float], now: float) -> str | None:
    """Return a message with the remedy, if any of these timestamps is in the future."""
    keys = sorted(key for key, moment in runs.items() if moment > now + AHEAD_S)
    if not keys:
        return None
    command = shlex.join(["folkmoot", "del", "--many", "--", map_name, *keys])
    return (
        f"{map_name!r} records runs up to {max(runs.values()) - now:.0f} s in the future, and "
        f"those jobs will not run until then. Correct the hosts' clocks, run `{command}`, and "
        "restart the schedulers"
    )
