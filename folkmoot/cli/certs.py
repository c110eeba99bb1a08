"""`certs`: a cluster's own authority, and certificates for its servers and clients."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Any

import attrs
import click

from folkmoot.cli.argument_types import NAME, Whole
from folkmoot.cli.options import CliCommand, CliGroup, Options
from folkmoot.core.errors import UsageError

if TYPE_CHECKING:
    from types import ModuleType

    from folkmoot.certificates import Holder

DIRECTORY = "certs"
"""Where they are made."""
_directory = click.option(
    "--dir",
    "directory",
    type=click.Path(file_okay=False, path_type=Path),
    default=Path(DIRECTORY),
    metavar="DIR",
    help=f"The authority's folder.  [default {DIRECTORY}]",
)


@click.group(cls=CliGroup)
def certs() -> None:
    """Make and show certificates, by which servers and clients know each other."""


@certs.command(cls=CliCommand)
@click.option("--cluster", default="default", type=NAME, help="Its name.  [default 'default']")
@click.option(
    "--days", type=Whole(1, 36_500), default=3650, help="So long it lasts.  [default 3650]"
)
@_directory
@click.pass_obj
def init(options: Options, cluster: str, days: int, directory: Path) -> None:
    """Make a cluster's authority, which signs all certificates.

    Whoever has its key, ca.key, can make himself a server: keep it where no server runs.
    """
    found = _certificates().make_authority(directory, cluster, days)
    options.applied = "yes"
    options.out.show(
        _row(found, directory), f"{directory}: the authority of {cluster!r}, until {_day(found)}"
    )


@certs.command(cls=CliCommand)
@click.argument("role", type=click.Choice(["node", "client"]))
@click.argument("name", type=NAME)
@click.option("--days", type=Whole(1, 3650), default=365, help="So long it lasts.  [default 365]")
@click.option(
    "--host", "hosts", multiple=True, help="A name or address by which browsers reach a server."
)
@_directory
@click.pass_obj
def issue(
    options: Options, role: Any, name: str, days: int, hosts: tuple[str, ...], directory: Path
) -> None:
    """Make what the server or client NAME needs, in a folder of its own: DIR/ROLE-NAME.

    Issued again under the same name it is renewed; what runs reads the new files by itself.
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
    """Say whose the certificate PATH is, a file or its folder, and until when it lasts."""
    found = _certificates().show(path)
    options.out.show(
        _row(found, path),
        f"{found.subject} of {found.cluster!r}, from {found.begins:%Y-%m-%d} until {_day(found)}",
    )


def _certificates() -> ModuleType:
    try:
        from folkmoot import certificates
    except ImportError:
        raise UsageError(
            "certificates need the package cryptography: pip install 'folkmoot[certs]'"
        ) from None
    return certificates


def _row(holder: Holder, path: Path) -> dict[str, object]:
    times = {"begins": holder.begins.isoformat(), "ends": holder.ends.isoformat()}
    return {**attrs.asdict(holder), **times, "path": str(path)}


def _day(holder: Holder) -> str:
    return f"{holder.ends:%Y-%m-%d}"
