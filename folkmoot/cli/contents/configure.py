"""`configure`: show or change the settings of a resource."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

import click

from folkmoot.cli.common.argument_types import NAME
from folkmoot.cli.common.exits import Absent, ExitCode
from folkmoot.cli.common.options import CliCommand, Options
from folkmoot.cli.contents.resources import look_up
from folkmoot.core.errors import ConfigError, UsageError
from folkmoot.core.util.parsing import parse_duration, parse_size

if TYPE_CHECKING:
    from folkmoot.api.cluster import Cluster


def parse_integer(text: str) -> int:
    """Parse a whole number, or raise ValueError."""
    try:
        return int(text)
    except ValueError:
        raise ValueError("expected a whole number") from None


def _is_none(text: str) -> bool:
    return text.strip().lower() == "none"


def _age(text: str) -> float | None:
    try:
        return None if _is_none(text) else parse_duration(text)
    except ValueError as error:
        raise ValueError(f"{error}, or none for no limit") from None


def _rate(text: str) -> float:
    try:
        return int(text) if text.isdecimal() else float(text)
    except ValueError:
        advice = "give the period separately, as in rate=100 per=1m"
        raise ValueError(f"expected a number; {advice}") from None


def _bounds(text: str) -> tuple[int | None, ...] | None:
    if _is_none(text):
        return None
    if text.count(",") != 1:
        raise ValueError("expected LOW,HIGH, such as 0,100 or 0,none")
    return tuple(None if _is_none(end) else parse_integer(end) for end in text.split(","))


TYPES = "counter", "lock", "map", "queue", "rate_limiter", "semaphore", "sorted_map", "topic"
"""The types that have `configure()`. The list spares `--help` the import of their machines."""
_Parser = Callable[[str], object]
_BY_UNIT: dict[str, _Parser] = {
    "count": parse_integer,
    "bytes": parse_size,
    "seconds": parse_duration,
}
_BY_NAME: dict[str, _Parser] = {"rate": _rate, "age": _age}


def parsers_of(kind: str) -> dict[str, _Parser]:
    """Return a parser for each keyword argument of a type's `configure()`."""
    from folkmoot.primitives import BUILTIN_MACHINES
    from folkmoot.primitives.base.settings import settings_of

    if kind == "counter":  # one argument holds both of its settings
        return {"bounds": _bounds}
    machine = next(one for one in BUILTIN_MACHINES if one.type_name == kind)
    return {
        name: _BY_NAME.get(name, _BY_UNIT[setting.unit])
        for name, setting in settings_of(machine).items()
        if not setting.is_fixed
    }


@click.command(cls=CliCommand)
@click.argument("name", type=NAME)
@click.argument("assignments", nargs=-1, metavar="[SETTING=VALUE]...")
@click.option(
    "--type",
    "kind",
    type=click.Choice(TYPES),
    metavar="TYPE",
    help="Create the resource with this type if it does not exist.",
)
@click.option("--reset", is_flag=True, help="Undo all changes, so that arguments apply again.")
@click.pass_obj
def configure(
    options: Options, name: str, assignments: Sequence[str], kind: str | None, *, reset: bool
) -> int:
    """Show or change the settings of the resource NAME.

    Changes override the arguments of all clients, until --reset. Prints the resulting
    settings, with durations in seconds. Exits with 1 if the resource does not exist.

    \b
    counter        bounds=0,100 (either can be none)
    lock           lock_delay=10s
    map            history=10000 history_bytes=16MiB (also sorted_map)
    queue          size=1000 attempts=3 dead_letters=50000
    rate_limiter   rate=100 per=1m burst=10
    semaphore      permits=4
    topic          count=1000 bytes=16MiB age=1h (or none)
    """
    from folkmoot.cli.common.connect import with_cluster

    if reset and assignments:
        raise click.UsageError("--reset takes no SETTING=VALUE: run the command twice")

    async def use(cluster: Cluster) -> int:
        try:
            proxy, changes = await _open(cluster, name, kind, assignments, options.timeout)
            if changes:
                await proxy.configure(**changes, timeout=options.timeout)
                options.applied = "yes"
            elif reset:
                await proxy.reset_settings(timeout=options.timeout)
                options.applied = "yes"
        except ConfigError as error:  # an argument is wrong, not the configuration file
            raise UsageError(str(error)) from None
        settings = await proxy.settings(timeout=options.timeout)
        if options.json:
            options.out.show(settings)
        else:
            for setting, value in settings.items():
                options.out.field(setting, _format(value))
        return ExitCode.OK

    return with_cluster(options, use)


async def _open(
    cluster: Cluster, name: str, kind: str | None, assignments: Sequence[str], timeout_s: float
) -> tuple[Any, dict[str, object]]:
    """Return the resource's proxy, and the arguments for its `configure()`."""
    import folkmoot
    from folkmoot.primitives import proxy_name

    info = await look_up(cluster, name, timeout_s)
    if info is None:
        if kind is None or not assignments:
            raise Absent(
                f"there is no resource {name!r} (idle ones are removed); "
                "pass --type and SETTING=VALUE to create it"
            )
        changes = _parse(kind, assignments)
        if kind == "rate_limiter" and "rate" not in changes:
            raise UsageError(f"the rate limiter {name!r} does not exist yet: pass rate= as well")
        return getattr(cluster, kind)(name, **changes), changes
    if kind not in (None, info.type_name):
        raise UsageError(f"{name!r} has type {info.type_name}, not {kind}: check the name")
    kind = info.type_name
    if kind not in TYPES:
        raise UsageError(f"{name!r} has type {kind}; configurable types are {', '.join(TYPES)}")
    # Omitted settings must survive if the resource is removed as idle in the meantime.
    config = info.config if len(parsers_of(kind)) > 1 else {}
    resource = cluster.client.resource(name, kind, info.type_version, config)
    return getattr(folkmoot, proxy_name(kind))(resource), _parse(kind, assignments)


def _parse(kind: str, assignments: Sequence[str]) -> dict[str, object]:
    return parse_assignments(parsers_of(kind), assignments, f"a {kind}")


def parse_assignments(
    parsers: Mapping[str, Callable[[str], object]], assignments: Sequence[str], owner: str
) -> dict[str, Any]:
    """Parse words of the form SETTING=VALUE. `owner` names what has these settings."""
    changes: dict[str, Any] = {}
    for assignment in assignments:
        setting, equals, text = assignment.partition("=")
        setting = setting.replace("-", "_")
        if not equals or setting not in parsers:
            known = ", ".join(parsers)
            raise UsageError(f"{assignment!r}: expected SETTING=VALUE; {owner} has {known}")
        if setting in changes:
            raise UsageError(f"{setting} is given twice: pass it once")
        try:
            changes[setting] = parsers[setting](text)
        except ValueError as error:
            raise UsageError(f"{assignment!r}: {error}") from None
    return changes


def _format(value: object) -> str:
    """Write a value in the form that the command accepts."""
    if isinstance(value, tuple):
        return ",".join(map(_format, value))
    return "none" if value is None else str(value).removesuffix(".0")
