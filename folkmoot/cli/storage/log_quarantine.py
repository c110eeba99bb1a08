"""`folkmoot log quarantine`: a resource marked as broken on a member whose server cannot start.

What is marked is one call of a machine: entry, resource and what was called. `folkmoot log check`
says it, as the very line to run on each member: they must all mark the same, in the same words. A
server that starts heeds the mark: it does not make the call, and breaks the resource there.
"""

from __future__ import annotations

import re
import shlex
from pathlib import Path
from typing import TYPE_CHECKING

from folkmoot.cli.storage.log_entries import entry_in
from folkmoot.cli.storage.offline import StoppedMember, keep_owner, stopped_member
from folkmoot.core.errors import UsageError
from folkmoot.core.protocol.fault_record import Fault
from folkmoot.core.state.resources.directory import TOGETHER
from folkmoot.core.storage import layout
from folkmoot.core.storage.disk.files import DirectoryFiles
from folkmoot.core.storage.disk.memory import MemoryFiles
from folkmoot.core.storage.keyring import Keyring
from folkmoot.core.storage.metadata.known_faults import write_known_faults

if TYPE_CHECKING:
    from folkmoot.cli.common.options import Options

_WORD = re.compile(r"\w+")
_COPY = "copy the line that `folkmoot log check` has printed"


def command_line(directory: str, index: int, resource_id: int, call: str) -> str:
    """Say what to type to mark a call. That of a command, "'set'", is typed as its name alone."""
    name = call.strip("'")
    word = name if _WORD.fullmatch(name) else shlex.quote(call)
    return f"folkmoot log quarantine {shlex.quote(directory)} {index} {resource_id} {word}"


def quarantine(options: Options, directory: Path, index: int, resource_id: int, call: str) -> bool:
    """Mark what was typed; say whether it was not marked yet.

    Raises DirectoryLocked where the server runs, UsageError where the log has another entry there.
    """
    if _WORD.fullmatch(call):
        call = repr(call)
    fault = Fault.of(index, resource_id, call, "").marked()
    with stopped_member(options, directory, (), MemoryFiles()) as member:
        _check(member, fault)
        known = {(one.index, one.resource_id): one for one in member.store.known_faults}
        if known.get((index, resource_id)) == fault:
            return False
        known[index, resource_id] = fault
        files = DirectoryFiles(directory, Keyring.load(member.config.storage.keyring))
        try:
            write_known_faults(files, list(known.values()))
        finally:
            files.close()
        keep_owner([directory / layout.KNOWN_FAULTS], directory)
        return True


def _check(member: StoppedMember, fault: Fault) -> None:
    """Compare a command with the entry, if the log has it: a slip would break another resource."""
    store, index = member.store, fault.index
    is_here = store.start.index < index <= store.last_index
    if not (is_here and fault.is_command):
        return
    (batch, *_) = store.read(index, 1)
    row, operation = entry_in(batch, index)
    if operation is None:
        raise UsageError(f"entry {index} is not a command ({row['kind']}); {_COPY}")
    reference, name, *_ = operation
    if name == TOGETHER:
        return  # a command behind it may have failed when it was tried
    other = type(reference) is int and reference != fault.resource_id
    if repr(name) != fault.call or other:
        raise UsageError(f"entry {index} is {name!r} of {reference}; {_COPY}")
