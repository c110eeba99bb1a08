"""`folkmoot log quarantine`: mark a resource as broken on a member whose server cannot start.

A mark identifies one state machine call by log index, resource ID and call name. All members must
get identical marks, so `folkmoot log check` prints the exact command to run on each. At its next
start, the server skips the marked call, and treats the resource as broken from that entry on.
"""

from __future__ import annotations

import re
import shlex
from pathlib import Path
from typing import TYPE_CHECKING

from folkmoot.core.errors import UsageError
from folkmoot.core.protocol.fault_record import Fault
from folkmoot.core.state.resources.directory import TOGETHER
from folkmoot.runtime import data_layout
from folkmoot.runtime.data_directory import require_working_locks
from folkmoot.runtime.system.ownership import keep_owner
from folkmoot.server.offline.entries import entry_in
from folkmoot.server.offline.member import StoppedMember, stopped_member
from folkmoot.server.storage.disk.files import DirectoryFiles
from folkmoot.server.storage.disk.memory import MemoryFiles
from folkmoot.server.storage.keyring import Keyring
from folkmoot.server.storage.metadata.known_faults import write_known_faults

if TYPE_CHECKING:
    from folkmoot.cli.common.options import Options

_WORD = re.compile(r"\w+")
_COPY = "copy the line that `folkmoot log check` has printed"


def command_line(directory: str, index: int, resource_id: int, call: str) -> str:
    """Return the shell command that quarantines a call. A name such as "'set'" loses its quotes."""
    name = call.strip("'")
    word = name if _WORD.fullmatch(name) else shlex.quote(call)
    return f"folkmoot log quarantine {shlex.quote(directory)} {index} {resource_id} {word}"


def quarantine(options: Options, directory: Path, index: int, resource_id: int, call: str) -> bool:
    """Record the call as a known fault in `directory`. Return False if it was already recorded.

    Raises DirectoryLocked if the server is running, and UsageError if the log entry at `index` does
    not match the call.
    """
    if _WORD.fullmatch(call):
        call = repr(call)
    fault = Fault.of(index, resource_id, call, "").marked()
    with stopped_member(options.load().node, directory, (), MemoryFiles()) as member:
        require_working_locks(directory, is_exclusive=member.config.storage.exclusive_volume)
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
        keep_owner([directory / data_layout.KNOWN_FAULTS], directory)
        return True


def _check(member: StoppedMember, fault: Fault) -> None:
    """Check a marked command against its log entry, if this member's log still has the entry.

    Raises UsageError on a mismatch, because a typing error could break the wrong resource.
    """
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
        return  # the failed call may be the dry run of a later command in this transaction
    other = type(reference) is int and reference != fault.resource_id
    if repr(name) != fault.call or other:
        raise UsageError(f"entry {index} is {name!r} of {reference}; {_COPY}")
