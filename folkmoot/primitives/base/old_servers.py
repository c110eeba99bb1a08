"""Recognize how older servers refuse newer calls of maps, and of primitives built on maps."""

from __future__ import annotations

import re
from collections.abc import Iterator

from folkmoot.core.errors import BadCommand
from folkmoot.system.context_managers import acyclic_contextmanager

_WALL_TTL = re.compile(r"ttl\b.* is -\d+: it must lie between (-1|0) and \d+$")


def lacks_query(error: BadCommand) -> bool:
    """Return whether the server does not know the query."""
    return " has no query " in str(error)


@acyclic_contextmanager
def needing_entry_pages(where: object) -> Iterator[None]:
    """Raise a clearer error if the server is too old to list map entries with their versions."""
    try:
        yield
    except BadCommand as error:
        if not lacks_query(error):
            raise
        raise BadCommand(
            f"{where!r}: a listing with versions needs a newer release: upgrade all servers, or "
            "read the keys one by one"
        ) from error


def explain_expires_at(error: BadCommand) -> None:
    """Raise a clearer error if the server took `expires_at=` for an invalid TTL."""
    if _WALL_TTL.search(str(error)):
        raise BadCommand(
            "expires_at= needs feature level 3: upgrade all servers, or use ttl="
        ) from error
