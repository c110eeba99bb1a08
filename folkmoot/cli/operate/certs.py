"""`certs`: create a cluster's certificate authority, and issue server and client certificates."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Any

import attrs
import click

from folkmoot.cli.common.argument_types import NAME, Days
from folkmoot.cli.common.options import CliCommand, CliGroup, Options

if TYPE_CHECKING:
    from types import ModuleType

    from folkmoot.settings.certificates import Holder

DIRECTORY = "certs"
"""The default directory for the certificate authority and the certificates that it issues."""
_directory = click.option(
    "--dir",
    "directory",
    type=click.Path(file_okay=False, path_type=Path),
    default=Path(DIRECTORY),
    metavar="DIR",
    help=f"Directory of the certificate authority.  [default {DIRECTORY}]",
)


@click.group(cls=CliGroup)
def certs() -> None:
    """Create and inspect TLS certificates for servers and clients."""


@certs.command(cls=CliCommand)
@click.option("--cluster", default="default", type=NAME, help="Cluster name.  [default 'default']")
@click.option(
    "--days", type=Days(1, 36_500), default=3650, help="Days until it expires.  [default 3650]"
)
@_directory
@click.pass_obj
def init(options: Options, cluster: str, days: int, directory: Path) -> None:
    """Create the cluster's certificate authority (CA).

    Anyone with its private key, ca.key, can impersonate a server. Keep that file off the server
    hosts.
    """
    found = _certificates().make_authority(directory, cluster, days)
    options.applied = "yes"
    options.out.show(
        _row(found, directory), f"{directory}: the authority of {cluster!r}, until {_day(found)}"
    )


@certs.command(cls=CliCommand)
@click.argument("role", type=click.Choice(["node", "client"]))
@click.argument("name", type=NAME)
@click.option(
    "--days", type=Days(1, 3650), default=365, help="Days until it expires.  [default 365]"
)
@click.option(
    "--host",
    "hosts",
    multiple=True,
    help="Host name or IP address that browsers use to reach the server.",
)
@_directory
@click.pass_obj
def issue(
    options: Options, role: Any, name: str, days: int, hosts: tuple[str, ...], directory: Path
) -> None:
    """Issue a certificate for the server or client NAME.

    The files are written to DIR/ROLE-NAME. To renew a certificate, issue it again with the same
    name. Running processes reload the files automatically.

    A server that lost its disk can rejoin with its old certificate, unless you removed the member
    first, which retires its name. A restore or recovery clears all bound and retired names.
    """
    folder, found = _certificates().issue(directory, role, name, days, hosts)
    options.applied = "yes"
    options.out.show(
        _row(found, folder),
        f"{folder}: {found.subject} of {found.cluster!r}, until {_day(found)}",
    )


@certs.command(cls=CliCommand)
@click.argument("path", type=click.Path(path_type=Path))
@click.pass_obj
def show(options: Options, path: Path) -> None:
    """Show a certificate's identity and validity period.

    PATH is a certificate file or its directory.
    """
    found = _certificates().show(path)
    options.out.show(
        _row(found, path),
        f"{found.subject} of {found.cluster!r}, from {found.begins:%Y-%m-%d} until {_day(found)}",
    )


def _certificates() -> ModuleType:
    from folkmoot.settings import certificates

    return certificates


def _row(holder: Holder, path: Path) -> dict[str, object]:
    times = {"begins": holder.begins.isoformat(), "ends": holder.ends.isoformat()}
    return {**attrs.asdict(holder), **times, "path": str(path)}


def _day(holder: Holder) -> str:
    return f"{holder.ends:%Y-%m-%d}"
