"""Checks each resource of a history against its model, and says what was found."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from itertools import accumulate
from operator import attrgetter
from typing import Any

import attrs

from folkmoot.core.errors import UsageError
from folkmoot.history.calls import FENCED, Call, Resource
from folkmoot.history.models import MODELS
from folkmoot.history.models.commands import check_commands
from folkmoot.history.models.part import Part, becomes
from folkmoot.history.reading import MALFORMED, History
from folkmoot.history.search import Operation, Result, Verdict, search

FINDINGS_MAX = 10
"""Maximum number of findings reported per verdict, because one bug often affects many keys."""
SECONDS = 60.0


@attrs.frozen
class Finding:
    """A part of a resource for which no valid order of operations was found."""

    resource: Resource
    part: Part
    result: Result

    @property
    def title(self) -> str:
        """A heading that names the resource and the part."""
        label = self.part.label and f", {self.part.label}"
        return f"{self.resource.type_name} {self.resource.name!r}{label}"

    def sentences(self) -> Iterator[str]:
        """Iterate over sentences that describe the inconsistency."""
        result = self.result
        assert result.stuck is not None, f"{self.title} has an order"
        if result.verdict is Verdict.UNDECIDED:
            yield "The search ran out of time or memory; --seconds gives it more time."
        if result.overtaken is not None:
            yield f"This had returned: {_cited(result.overtaken.call)}"
            yield f"This began after it, yet is earlier in the log: {_cited(result.stuck.call)}"
            return
        if result.order:
            yield f"The last that fits: {_cited(result.order[-1][0].call)}"
        yield f"The state is then: {self.part.describe(result.state)}"
        if result.verdict is Verdict.VIOLATION:
            yield f"This cannot follow: {_cited(result.stuck.call)}"


@attrs.define
class Tally:
    """Call counts for one resource type."""

    resources: int = 0
    calls: int = 0
    checked: int = 0
    """Calls whose results were checked against a model."""
    unknown: int = 0
    """Calls whose outcome is unknown."""
    verdict: Verdict = Verdict.LINEARIZABLE


@attrs.define
class Report:
    """The outcome of checking a history."""

    tallies: dict[str, Tally] = attrs.field(factory=dict)
    findings: list[Finding] = attrs.field(factory=list)

    def rows(self) -> list[dict[str, Any]]:
        """Return one table row of counts for each resource type."""
        return [
            {"type": name, **attrs.asdict(tally)}
            | {"verdict": tally.verdict.name.lower() if tally.checked else "not checked"}
            for name, tally in sorted(self.tallies.items())
        ]

    @property
    def verdict(self) -> Verdict:
        """The worst verdict of any resource. Undecided if nothing could be checked."""
        verdicts = [tally.verdict for tally in self.tallies.values() if tally.checked]
        verdicts += [finding.result.verdict for finding in self.findings]
        return max(verdicts, default=Verdict.UNDECIDED)


def check(
    history: History,
    *,
    in_log_order: bool = True,
    seconds: float = SECONDS,
    progress: Callable[[int], None] = lambda calls: None,
) -> Report:
    """Check a recorded history against sequential models of the primitives.

    A call with an unknown outcome may have taken effect at any later time, or never. A restored or
    recreated cluster is checked separately.

    Args:
        history: The result of `read()`.
        in_log_order: Also require the order of the log indexes that the servers reported.
        seconds: The CPU time limit for each resource.
        progress: Called with a number of calls as checking advances.

    Returns:
        The verdict, findings and counts.

    Raises:
        UsageError: A recorded argument or result is malformed, or a command is unknown.
    """
    report, done = Report(), 0
    for resource in history.resources:
        end = time.process_time() + seconds

        def should_stop(end: float = end, done: int = done) -> bool:
            progress(done)
            return time.process_time() > end

        try:
            _check(resource, report, should_stop, in_log_order=in_log_order)
        except MALFORMED as error:
            raise UsageError(
                f"{resource.type_name} {resource.name!r} has a call or an answer of a wrong shape "
                f"({type(error).__name__}: {error}): unless the file was edited, please report this"
            ) from error
        done += len(resource.calls)
    if in_log_order:
        for name, resources in history.clusters.items():
            report.findings += _log_going_back(name, resources)
    return report


def _log_going_back(cluster: str, resources: list[Resource]) -> list[Finding]:
    """Find two calls, on any resources, whose log order contradicts their order in real time."""
    calls = [call for one in resources for call in one.calls if call.is_answered and not call.error]
    calls.sort(key=attrgetter("index", "is_read", "began"))
    last_begun: Iterator[Call] = accumulate(
        calls, lambda one, other: max(one, other, key=attrgetter("began"))
    )
    for call, earlier in zip(calls, last_begun, strict=True):
        if call.ended < earlier.began:
            stuck, overtaken = Operation(earlier, becomes), Operation(call, becomes)
            result = Result(Verdict.VIOLATION, [], None, stuck, overtaken)
            return [Finding(Resource("the log of cluster", cluster), Part("", []), result)]
    return []


def _check(
    resource: Resource, report: Report, should_stop: Callable[[], bool], *, in_log_order: bool
) -> None:
    tally = report.tallies.setdefault(resource.type_name, Tally())
    model, used = MODELS.get(resource.type_name), set[str]()
    if model:
        check_commands(resource)
    for part in model(resource) if model else ():
        result = search(
            part.starts, part.operations, in_log_order=in_log_order, should_stop=should_stop
        )
        used.update(one.call.place for one in part.operations if one.call.is_answered)
        tally.verdict = max(tally.verdict, result.verdict)
        alike = sum(one.result.verdict is result.verdict for one in report.findings)
        if result.verdict is not Verdict.LINEARIZABLE and alike < FINDINGS_MAX:
            report.findings.append(Finding(resource, part, result))
        if result.verdict is Verdict.UNDECIDED and should_stop():
            break
    own = [call for call in (*resource.calls, *resource.pages) if call.name != FENCED]
    tally.resources += 1
    tally.calls += len(own)
    tally.checked += sum(call.place in used for call in own)
    tally.unknown += sum(not call.is_answered for call in own)


def _cited(call: Call) -> str:
    index = f", log index {call.index}" if call.is_answered else ""
    return f"{call} by {call.client} ({call.place}{index})"
