"""`limiter`: take or return the permits of rate limiters and quotas."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

import click

from folkmoot.cli.common.argument_types import NAME, Number
from folkmoot.cli.common.exits import ExitCode
from folkmoot.cli.common.options import CliCommand, Options
from folkmoot.cli.contents.configure import parse_assignments, parse_integer, parsers_of
from folkmoot.core.errors import ConfigError, RateLimited, UsageError
from folkmoot.core.util.parsing import parse_duration

if TYPE_CHECKING:
    from folkmoot.api.cluster import Cluster
    from folkmoot.primitives.locking.allowance import Allowance
    from folkmoot.primitives.locking.rate_limiter import RateLimiter

_QUOTA: dict[str, Callable[[str], object]] = {
    "window": lambda text: text if text in ("day", "month") else parse_duration(text),
    "timezone": str,
}
_ACTIONS: dict[str, dict[str, Callable[[str], object]]] = {
    "get": _QUOTA,
    "take": {**_QUOTA, "count": parse_integer},
    "refund": {**_QUOTA, "count": parse_integer, "receipt": parse_integer},
}
"""What each action accepts besides the arguments of the limiter's `configure()`."""
_Request = tuple["RateLimiter", dict[str, Any]]


@click.command(cls=CliCommand)
@click.argument("action", type=click.Choice(list(_ACTIONS)))
@click.argument("name", type=NAME)
@click.argument("words", nargs=-1, metavar="SETTING=VALUE... [NAME SETTING=VALUE...]...")
@click.option(
    "--wait",
    type=Number(min=0),
    default=0,
    metavar="SECONDS",
    help="How long `take` may wait for its permits.  [default 0]",
)
@click.pass_obj
def limiter(options: Options, action: str, name: str, words: Sequence[str], wait: float) -> int:
    """Take permits from rate limiters, show what remains, or refund permits.

    Each NAME is followed by its limit: rate=, with per= and burst= or, for a quota, with window=
    (day, month or a duration) and timezone=. `take` takes count= permits (default 1) from every
    NAME or from none, and exits with 75 if it gets none. `refund` needs count= and receipt=, and
    counts each time that it is run.

    `get` and `take` print, for each NAME: the name, the limit, the permits that remain, the seconds
    until a reset, and the receipt.

    \b
    folkmoot limiter take mails rate=1000 window=day smtp rate=10 && send-mail
    folkmoot limiter refund tokens rate=90000 per=1m count=3100 receipt=8102000
    """
    from folkmoot.cli.common.connect import with_cluster

    if wait and action != "take":
        raise click.UsageError(f"{action} does not take --wait")
    limits = _parse(action, name, words)

    async def use(cluster: Cluster) -> int:
        requests = [_open(cluster, one, settings) for one, settings in limits]
        if action == "refund":
            await _refund(cluster, requests, options.timeout)
            options.applied = "yes"
            return ExitCode.OK
        if action == "take":
            allowances = await _take(cluster, requests, wait, options.timeout)
            options.applied = "yes"
        else:
            allowances = [await one.allowance(timeout=options.timeout) for one, _ in requests]
        for allowance in allowances:
            fields = "name", "limit", "remaining", "reset_after", "receipt"
            data = {field: getattr(allowance, field) for field in fields}
            options.out.event(data, [*data.values()])
        return ExitCode.OK

    return with_cluster(options, use)


def _parse(action: str, name: str, words: Sequence[str]) -> list[tuple[str, dict[str, Any]]]:
    groups: list[tuple[str, list[str]]] = [(name, [])]
    for word in words:
        if "=" in word:
            groups[-1][1].append(word)
        else:
            groups.append((word, []))
    required = ["rate", "count", "receipt"] if action == "refund" else ["rate"]
    limits = []
    for one, assignments in groups:
        parsers = parsers_of("rate_limiter") | _ACTIONS[action]
        settings = parse_assignments(parsers, assignments, f"`limiter {action}`")
        if missing := [f"{setting}=" for setting in required if setting not in settings]:
            raise UsageError(f"{one!r} lacks {' and '.join(missing)}: pass that after the name")
        limits.append((one, settings))
    return limits


def _open(cluster: Cluster, name: str, settings: dict[str, Any]) -> _Request:
    known = parsers_of("rate_limiter") | _QUOTA
    limit = {setting: value for setting, value in settings.items() if setting in known}
    try:
        return cluster.rate_limiter(name, **limit), settings
    except ConfigError as error:  # an argument is wrong, not the configuration file
        raise UsageError(str(error)) from None


async def _take(
    cluster: Cluster, requests: list[_Request], wait_s: float, timeout_s: float
) -> list[Allowance]:
    from folkmoot.client.deadline import Deadline

    deadline = Deadline(wait_s)
    while True:
        try:
            async with cluster.transaction(timeout=timeout_s) as transaction:
                outcomes = [
                    transaction.do(one.acquire_nowait, settings.get("count", 1))
                    for one, settings in requests
                ]
        except RateLimited as refusal:
            if refusal.retry_after > (deadline.seconds() or 0):
                raise
            await cluster.client.sleep(refusal.retry_after)
        else:
            return [outcome.value for outcome in outcomes]


async def _refund(cluster: Cluster, requests: list[_Request], timeout_s: float) -> None:
    from folkmoot.primitives.locking.allowance import Allowance

    async with cluster.transaction(timeout=timeout_s) as transaction:
        for one, settings in requests:
            taken = Allowance(one.name, settings["count"], 0, 0, 0, settings["receipt"])
            transaction.do(one.refund, taken, settings["count"])
