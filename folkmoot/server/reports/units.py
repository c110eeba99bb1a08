"""Human-readable formatting of sizes and durations."""

from __future__ import annotations

from folkmoot.core.diagnostics.sizes import size as size


def duration(seconds: float | None) -> str:
    """A duration with its unit: "4 ms", "1.2 s", "3 min", "5 h", "2 d"."""
    if seconds is None:
        return ""
    if seconds < 1:
        return f"{seconds * 1000:.0f} ms"
    count, unit = seconds, "s"
    for limit, divisor, larger in ((100, 60, "min"), (100, 60, "h"), (48, 24, "d")):
        if count < limit:
            break
        count, unit = count / divisor, larger
    return f"{count:.1f} {unit}" if count < 10 else f"{count:.0f} {unit}"
