"""The state of the demo, which the workloads update and the views display."""

from __future__ import annotations

import time
from collections.abc import Callable

import attrs

from folkmoot.server.reports.members import ClusterView


@attrs.define
class Tally:
    """The counters and the result of one workload."""

    title: str
    done: int = 0
    """Operations that were acknowledged."""
    unknown: int = 0
    """The number of operations that got no response. Each took effect once or not at all."""
    detail: str = ""
    """The present state in a few words."""
    verdict: str = ""
    """What the final check found."""
    good: bool | None = None
    """Whether the final check passed, or None until it has run."""


@attrs.define
class Happening:
    """An event in the demo's timeline."""

    at_s: float
    text: str
    style: str = ""


@attrs.define
class Scene:
    """The whole demo. Times are seconds since its start."""

    tell: Callable[[Happening], None] = lambda happening: None
    """Called with each new event. Only line-by-line output needs it."""
    phase: str = "starting"
    working: bool = True
    """Workers go on while this is true."""
    view: ClusterView | None = None
    tallies: dict[str, Tally] = attrs.field(factory=dict)
    happenings: list[Happening] = attrs.field(factory=list)
    faults: list[str] = attrs.field(factory=list)
    """Descriptions of the failures that were observed. Any entry fails the demo."""
    killed_node: int = 0
    killed_at_s: float | None = None
    recovered_at_s: float | None = None
    """When the first write that was issued after the kill was acknowledged."""
    ended_at_s: float = 0.0
    """When the workers were told to stop."""
    writes: list[float] = attrs.field(factory=list)
    """The time of each write's acknowledgement, used to compute the write rate."""
    _begun: float = attrs.field(factory=time.monotonic)

    @property
    def now_s(self) -> float:
        """Seconds since the start."""
        return time.monotonic() - self._begun

    @property
    def recovery_s(self) -> float | None:
        """Seconds from the leader's kill until writes resumed, or None if they have not yet."""
        if self.killed_at_s is None or self.recovered_at_s is None:
            return None
        return self.recovered_at_s - self.killed_at_s

    @property
    def done(self) -> int:
        """The number of acknowledged operations in all workloads."""
        return sum(tally.done for tally in self.tallies.values())

    def say(self, text: str, style: str = "") -> None:
        """Add an event to the timeline, and pass it to `tell`."""
        happening = Happening(self.now_s, text, style)
        self.happenings.append(happening)
        self.tell(happening)

    def fault(self, text: str) -> None:
        """Record and announce a failure, which makes the demo fail."""
        self.faults.append(text)
        self.say(text, "bold red")

    def acknowledged(self, tally: Tally, issued_at_s: float) -> None:
        """Count an operation that was acknowledged just now."""
        now = self.now_s
        tally.done += 1
        self.writes.append(now)
        if (
            self.killed_at_s is not None
            and self.recovered_at_s is None
            and issued_at_s > self.killed_at_s
        ):
            self.recovered_at_s = now
            pause_ms = (now - self.killed_at_s) * 1000
            self.say(f"writes resumed {pause_ms:,.0f} ms after the leader was killed", "bold green")

    def rate(self, window_s: float = 1.0) -> float:
        """Return the acknowledged writes per second over the last `window_s` seconds."""
        since = self.now_s - window_s
        count = 0
        for at in reversed(self.writes):
            if at < since:
                break
            count += 1
        return count / window_s

    def as_data(self) -> dict[str, object]:
        """The outcome in JSON."""
        recovery_s = self.recovery_s
        return {
            "good": not self.faults,
            "faults": self.faults,
            "seconds": round(self.ended_at_s, 3),
            "operations": self.done,
            "killed_node": self.killed_node,
            "recovery_ms": None if recovery_s is None else round(recovery_s * 1000, 1),
            "workloads": {name: attrs.asdict(tally) for name, tally in self.tallies.items()},
        }
