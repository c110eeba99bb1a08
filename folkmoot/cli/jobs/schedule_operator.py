"""The command `folkmoot schedule`, which inspects and controls a schedule of any application."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from datetime import UTC, datetime
from typing import TYPE_CHECKING

import click

from folkmoot.cli.common.argument_types import NAME
from folkmoot.cli.common.exits import Absent, ExitCode
from folkmoot.cli.common.options import CliGroup, DataCommand, Options

if TYPE_CHECKING:
    from folkmoot.api.cluster import Cluster
    from folkmoot.primitives.messaging.schedule import Schedule


@click.group(cls=CliGroup)
def schedule() -> None:
    """Inspect, pause or run a schedule.

    These commands exit with 1 if the schedule does not exist. Its first worker creates it.
    """


@schedule.command(cls=DataCommand)
@click.argument("name", type=NAME)
@click.pass_obj
def status(options: Options, name: str) -> int:
    """Show whether a schedule is paused or running, and the outcome of its last run.

    Piped output has one name and value per line. Times are in UTC, and the duration in seconds.
    """
    import attrs

    async def use(found: Schedule) -> None:
        state = await found.describe(timeout=options.timeout)
        if options.json:
            options.out.show(attrs.asdict(state))
            return
        fields: dict[str, object] = {
            "paused": state.paused,
            "requested": state.requested,
            "worker": state.worker and state.worker.client,
            "fired": _time(state.fired) if state.fired else None,
        }
        if run := state.last_run:
            fields |= {
                "last_started": _time(run.started),
                "last_duration": run.duration,
                "last_error": run.error,
            }
        for label, value in fields.items():
            options.out.field(label, value)

    return _with_schedule(options, name, use)


@schedule.command(cls=DataCommand)
@click.argument("name", type=NAME)
@click.pass_obj
def run(options: Options, name: str) -> int:
    """Have one of a schedule's workers run its job now, even during a pause.

    The command does not wait for the run. If the job is running, the run follows it.
    """
    return _change(options, name, lambda one: one.run_now(timeout=options.timeout), "requested")


@schedule.command(cls=DataCommand)
@click.argument("name", type=NAME)
@click.pass_obj
def pause(options: Options, name: str) -> int:
    """Skip a schedule's occurrences until it is resumed. A running job continues.

    Needs the admin permission.
    """
    return _change(options, name, lambda one: one.pause(timeout=options.timeout), "paused")


@schedule.command(cls=DataCommand)
@click.argument("name", type=NAME)
@click.pass_obj
def resume(options: Options, name: str) -> int:
    """Continue a paused schedule with its next occurrence.

    Needs the admin permission.
    """
    return _change(options, name, lambda one: one.resume(timeout=options.timeout), "resumed")


def _change(
    options: Options, name: str, change: Callable[[Schedule], Awaitable[bool]], state: str
) -> int:
    async def use(found: Schedule) -> None:
        report_change(options, name, await change(found), state)

    return _with_schedule(options, name, use)


def report_change(options: Options, name: str, has_changed: bool, state: str) -> None:
    """Print the result of a command that does nothing if it is repeated."""
    options.applied = "yes"
    text = state if has_changed else f"already {state}"
    options.out.show(
        {"name": name, "changed": has_changed}, text if options.out.is_terminal else ""
    )


def _with_schedule(options: Options, name: str, use: Callable[[Schedule], Awaitable[None]]) -> int:
    from folkmoot.cli.common.connect import with_cluster

    async def if_present(cluster: Cluster) -> int:
        if not await cluster.exists(name, timeout=options.timeout):
            raise Absent(f"there is no schedule {name!r}: `folkmoot ls` lists the resources")
        await use(cluster.schedule(name))
        return ExitCode.OK

    return with_cluster(options, if_present)


def _time(unix_s: float) -> str:
    return datetime.fromtimestamp(unix_s, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
