"""Refuses writes on a sole server whose log was removed or replaced.

Pure: no I/O, no clock, no randomness.

Such a server continues its log in memory (server/storage/disk/guarded.py), so that its data can be
saved. It still accepts the commands that concern only a running session, such as releasing a lock,
because no session outlives this server. Every other command is replaced by an entry that only
fails. Refusing the whole frame would not work: a client resends some commands until they are
applied, and its later calls wait for them.
"""

from __future__ import annotations

from typing import Any

from folkmoot.core.diagnostics.damage_advice import describe_loss
from folkmoot.core.errors import CommandError, StorageError
from folkmoot.core.protocol.batch import COMMANDS_HEADER, Group
from folkmoot.core.protocol.client_frames import DIRECTORY
from folkmoot.core.protocol.lease_scope import acts_for_lease
from folkmoot.core.replica.serving.admission import marked
from folkmoot.core.replica.serving.connection import ClientConnection
from folkmoot.core.state.machine import is_built_in
from folkmoot.core.state.resources.directory import TOGETHER, Directory

_DIRECTORY_COMMANDS = frozenset(
    {"close", "confirm_grant", "choice_over", "blocked", "unblocked", "inspect_lease"}
    | {TOGETHER, "require", "refuse", "deny"}
)
_SESSION_COMMANDS = frozenset(
    {"release", "withdraw", "abandon", "resign", "leave", "subscribe", "unsubscribe"}
)


def without_writes(
    connection: ClientConnection, group: Group, directory: Directory, loss: str
) -> Group:
    """Return the frame with each write made to fail with a StorageError that explains `loss`."""
    error = CommandError(text := describe_loss(loss))
    error.code = StorageError.code
    marker: list[object] = [DIRECTORY, "refuse", [text.partition(". ")[0]]]
    first = COMMANDS_HEADER.unpack_from(group.payload)[1]
    markers = {at: marker for at, one in enumerate(group.decoded) if _is_write(one, directory)}
    if connection.delivery is not None:
        for at in markers:
            connection.delivery.correct(first + at, error)
    return marked(group, markers)


def _is_write(operation: list[Any], directory: Directory) -> bool:
    reference, name, args = operation[:3]
    if reference == DIRECTORY:
        return (
            directory.named(args[0]) is None if name == "open" else name not in _DIRECTORY_COMMANDS
        )
    resource = directory.referred_to(reference)
    if resource is None or not is_built_in(type(resource.machine)) or acts_for_lease(operation):
        return True
    # An export reads an ID generator by requesting no IDs.
    is_read = (resource.type_name, name, args[:1]) == ("id_generator", "add", [0])
    return not is_read and name not in _SESSION_COMMANDS
