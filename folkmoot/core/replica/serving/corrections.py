"""Corrects the results of commands that were rewritten before they entered the log.

Pure: no I/O, no clock, no randomness.

Until an upgrade is finished, feature_gate.py rewrites commands so that the previous release can
apply them. The result of a rewritten command can lack a warning, or have the wrong error class.
`lost_log.py` corrects the error class of the writes that it refuses in the same way.

Corrections are stored per connection, so a client that reconnects may get the uncorrected result,
which has the same outcome.
"""

from __future__ import annotations

from collections.abc import Callable

import attrs

from folkmoot.core.errors import CommandError
from folkmoot.core.protocol.client_frames import error_fields
from folkmoot.core.state.apply_results import Results

Correction = CommandError | Callable[[], str | None]
"""How to correct the result of a command that was rewritten before it entered the log.

If the command was replaced by an entry that only fails, this is the original error. If settings
were removed, this is a function that returns a warning if the resource's settings differ from the
requested ones.
"""


def corrected(results: Results, corrections: dict[int, Correction]) -> Results:
    """Return a copy of the answers with the corrections, which are keyed by sequence number."""
    values, size_bytes = [*results.values], results.size_bytes
    errors = {fields[0]: fields for fields in results.errors or ()}
    for offset, value in enumerate(results.values):
        correction = corrections.get(results.first_sequence + offset)
        if isinstance(correction, CommandError):
            # An earlier copy of the command may have been applied instead of the marker.
            if offset in errors and str(correction).startswith(errors[offset][2]):
                errors[offset] = [offset, *error_fields(correction)]
                size_bytes += len(str(correction).encode())
        elif correction is not None and type(value) is list and (note := correction()):
            values[offset] = [*value[:2], note, *value[3:]]
            size_bytes += len(note.encode())
    return attrs.evolve(
        results, values=values, errors=[*errors.values()] or None, size_bytes=size_bytes
    )
