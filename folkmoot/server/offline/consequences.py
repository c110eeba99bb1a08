"""What an operator must know before clients use restored data: repeated work, and low limits."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence

from folkmoot.core.diagnostics.limit_advice import how_to_change
from folkmoot.core.state.machine import is_built_in
from folkmoot.core.state.multiplexer import Multiplexer
from folkmoot.core.state.resources.resource import Resource

LISTED_MAX = 20
"""The most resources that one warning names."""
_FORGET = "To skip missed runs instead, run `{delete}` before they start"
_REPEATS = {
    "schedule": (
        "these schedules have a requested run, which will run even if the old cluster made it: {}. "
        "To drop it, run `{delete}` before the workers start"
    ),
    "scheduler_runs": (
        "if Celery beat or APScheduler records its runs in these maps, the schedulers can repeat "
        f"the latest run of each job: {{}}. {_FORGET}"
    ),
    "queue": (
        "the jobs in these queues will run, even if the old cluster later finished them: {}. "
        "Before the workers start, review them with `{next}`. With the same options, `queue "
        "delayed NAME` lists the delayed jobs, and `queue cancel NAME JOB` drops one"
    ),
    "topic": "the cursors of these topics can deliver acknowledged messages again: {}",
    "channels": (
        "if Django Channels stores messages in these maps, it can deliver them again until they "
        "expire: {}. To drop them, run `{clear}` before the consumers start"
    ),
}


def repeatable_work(state: Multiplexer) -> dict[str, list[str]]:
    """Return the names of the resources whose work can happen again, by kind of work."""
    names = defaultdict(list)
    for resource in state.directory.resources.values():
        if is_built_in(type(resource.machine)) and (kind := _kind_of_work(resource)):
            names[kind].append(resource.name)
    return {kind: sorted(names[kind]) for kind in _REPEATS if kind in names}


def _kind_of_work(resource: Resource) -> str:
    if resource.type_name == "map":  # the integrations' maps differ from others only by name
        if resource.name.endswith("/runs"):
            return "scheduler_runs"
        return "channels" if resource.name.rpartition("/")[0].endswith("/named") else ""
    return resource.type_name if getattr(resource.machine, "folkmoot_can_repeat", False) else ""


def describe_repeats(work: dict[str, list[str]], command: Callable[..., str]) -> Iterator[str]:
    """Yield a warning for each kind of work. `command` builds a command line from its words."""
    commands = {
        "delete": command("resource", "delete", "NAME"),
        "next": command("queue", "next", "NAME"),
        "clear": command("clear", "NAME"),
    }
    for kind, names in work.items():
        yield _REPEATS[kind].format(_listed(names), **commands)


def exceeded_limits(state: Multiplexer) -> Iterator[str]:
    """Yield a warning for each of the state's limits that its own data exceeds."""
    resources = state.directory.resources.values()
    sizes: dict[str, dict[str, int]] = defaultdict(dict)
    for resource in resources:
        for limit, size_bytes in _largest_sizes(resource).items():
            if size_bytes > getattr(state.limits, limit):
                sizes[limit][resource.name] = size_bytes
    exceeded = {
        limit: (max(by_name.values()), f"sizes such as those in {_listed(sorted(by_name))}")
        for limit, by_name in sizes.items()
    }
    if len(resources) > state.limits.resources_max:
        exceeded["resources_max"] = len(resources), "new resources"
    for limit, (needed, refused) in exceeded.items():
        yield (
            f"limits.{limit} is {getattr(state.limits, limit)}, but the data needs {needed}, so "
            f"the cluster will refuse {refused}. {how_to_change(limit)}"
        )


def _largest_sizes(resource: Resource) -> dict[str, int]:
    key_bytes = value_bytes = 0
    if is_built_in(type(resource.machine)):
        for key, value in getattr(resource.machine, "folkmoot_contents", ()):
            key_bytes, value_bytes = max(key_bytes, len(key.encode())), max(value_bytes, len(value))
    return {
        "name_bytes_max": len(resource.name.encode()),
        "key_bytes_max": key_bytes,
        "value_bytes_max": value_bytes,
    }


def _listed(names: Sequence[str]) -> str:
    shown, more = ", ".join(map(repr, names[:LISTED_MAX])), len(names) - LISTED_MAX
    return f"{shown} and {more:,} more (see `folkmoot ls`)" if more > 0 else shown
