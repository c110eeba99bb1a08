"""`folkmoot lease`: create, renew, revoke and inspect leases."""

from __future__ import annotations

from typing import TYPE_CHECKING

import attrs
import click

from folkmoot.cli.common.argument_types import NAME, SECONDS, Whole
from folkmoot.cli.common.exits import Absent, ExitCode
from folkmoot.cli.common.lease_id import FROM_VARIABLE, read_lease_id
from folkmoot.cli.common.options import CliGroup, Options
from folkmoot.core.errors import without_secrets
from folkmoot.server.reports.units import duration

if TYPE_CHECKING:
    from folkmoot.api.cluster import Cluster
    from folkmoot.primitives.grants.lease import Lease

_NUMBER = Whole(1, 2**63 - 1)


@click.group(cls=CliGroup)
def lease() -> None:
    """Create, renew, revoke or list leases.

    A lease holds locks across commands, until its TTL passes.

    \b
    export FOLKMOOT_LEASE=$(folkmoot lease create --ttl 10m)
    folkmoot lock deploy --lease env
    folkmoot lease renew
    folkmoot lease revoke

    `lock`, `semaphore` and `elect` use a lease only with --lease, because commands that share one
    do not exclude each other. A repeated command continues with the same grant.

    If the lease is not renewed, a running command gets SIGTERM, then SIGKILL after --grace (at most
    40% of the TTL). Both happen before the lease would expire, and the exit code is 79.
    --session-timeout does not apply.
    """


@lease.command()
@click.option(
    "--ttl",
    type=SECONDS,
    required=True,
    metavar="SECONDS",
    help="How long the lease lasts unless it is renewed, such as 90 or 10m.",
)
@click.option("--label", default="", type=NAME, metavar="TEXT", help="Text shown in listings.")
@click.pass_obj
def create(options: Options, ttl: float, label: str) -> int:
    """Create a lease and print its ID.

    The ID is a secret, and no other command shows it.
    """
    from folkmoot.cli.common.connect import with_cluster

    # Test the parts separately, because a digest after a colon looks like an access token.
    if any(without_secrets(part) != part for part in label.split(":")):
        raise click.UsageError("--label contains a lease ID, which listings would show: remove it")

    async def use(cluster: Cluster) -> int:
        created = await cluster.lease(ttl, label=label, timeout=options.timeout)
        options.applied = "yes"
        options.out.show({"id": created.id, **_terms(created)}, created.id)
        if options.out.is_terminal:
            options.notice(
                f"lease {created.number} expires in {duration(ttl)} unless it is renewed; keep its "
                "ID secret"
            )
        return ExitCode.OK

    return with_cluster(options, use)


@lease.command()
@click.argument("given", metavar="[ID]", default=FROM_VARIABLE)
@click.option(
    "--ttl",
    type=SECONDS,
    metavar="SECONDS",
    help="Time from now, for this renewal only.  [default: the lease's TTL]",
)
@click.pass_obj
def renew(options: Options, given: str, ttl: float | None) -> int:
    """Extend a lease and everything that it holds. A renewal never shortens it.

    The ID defaults to FOLKMOOT_LEASE, and `-` reads it from standard input. Exits with 79 if the
    lease has ended.
    """
    from folkmoot.cli.common.connect import with_cluster

    lease_id = read_lease_id(given)

    async def use(cluster: Cluster) -> int:
        found = await cluster.find_lease(lease_id, timeout=options.timeout)
        await found.renew(ttl, timeout=options.timeout)
        options.applied = "yes"
        text = f"renewed lease {found.number}: it lasts at least {duration(found.remaining)}"
        options.out.show(_terms(found), text if options.out.is_terminal else "")
        return ExitCode.OK

    return with_cluster(options, use)


@lease.command()
@click.argument("given", metavar="[ID|NUMBER]", default=FROM_VARIABLE)
@click.pass_obj
def revoke(options: Options, given: str) -> int:
    """End a lease, release its locks and delete its keys.

    The holder passes the ID. It defaults to FOLKMOOT_LEASE, and `-` reads it from standard input.
    Exits with 79 if the lease had already ended.

    An administrator can pass the NUMBER from `folkmoot lease ls`. The holder may then keep running
    while the next one has its locks, so only fencing protects shared data. Exits with 1 if there
    is no such lease.
    """
    from folkmoot.cli.common.connect import with_cluster

    # Digits alone can also be a secret without its prefix, which an error must not repeat.
    is_number = given.isdecimal() and len(given) < 19
    which: int | str = int(given) if is_number else read_lease_id(given)

    async def use(cluster: Cluster) -> int:
        if isinstance(which, str):
            found = await cluster.find_lease(which, timeout=options.timeout)
            await found.revoke(timeout=options.timeout)
            number = found.number
        elif await cluster.revoke_lease(which, timeout=options.timeout):
            number = which
        else:
            raise _absent(which)
        options.applied = "yes"
        text = f"revoked lease {number}" if options.out.is_terminal else ""
        options.out.show({"revoked": number}, text)
        return ExitCode.OK

    return with_cluster(options, use)


@lease.command()
@click.pass_obj
def ls(options: Options) -> int:
    """List leases: your own, or all if you are an administrator.

    Piped columns: number, label, remaining time (s), TTL (s), identity, name in holder lists.
    """
    from folkmoot.cli.common.connect import with_cluster

    async def use(cluster: Cluster) -> int:
        rows = [attrs.asdict(one) for one in await cluster.leases(timeout=options.timeout)]
        columns = {"number": "lease", "label": "label", "remaining": "expires in", "ttl": "TTL"}
        columns |= {"identity": "identity", "name": "shown as"}
        if options.out.is_terminal:
            for row in rows:
                row.update(remaining=duration(row["remaining"]), ttl=duration(row["ttl"]))
            if not any(row["identity"] for row in rows):
                del columns["identity"]
        right = ["number", "remaining", "ttl"]
        options.out.table(rows, columns, right=right, empty="There are no leases.")
        return ExitCode.OK

    return with_cluster(options, use)


lease.add_command(ls, "list")


@lease.command()
@click.argument("number", type=_NUMBER)
@click.pass_obj
def show(options: Options, number: int) -> int:
    """Show what the lease NUMBER holds and waits for. Requires the `admin` permission on `*`.

    The output has the form of `folkmoot session show`. Exits with 1 if there is no such lease.
    """
    from folkmoot.cli.common import running
    from folkmoot.cli.operate.session import ask_lease, best_member, print_owner

    async def main(signals: running.Signals) -> int:
        found = await ask_lease(options, await best_member(options), number)
        if found is None:
            raise _absent(number)
        print_owner(options, found)
        return ExitCode.OK

    return running.run(main)


def _terms(found: Lease) -> dict[str, object]:
    return {
        "number": found.number,
        "label": found.label,
        "ttl": found.ttl,
        "remaining": round(found.remaining, 3),
    }


def _absent(number: int) -> Absent:
    return Absent(f"there is no lease {number}: `folkmoot lease ls` lists them")
