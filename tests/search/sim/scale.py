"""Shrinks the product's constants, so that even a small workload is split into many steps."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from types import ModuleType
from unittest import mock

from folkmoot.client.session import congestion, pipeline
from folkmoot.core.budget import disk
from folkmoot.core.replica import applier
from folkmoot.core.replica import outstanding_commands as outstanding_commands
from folkmoot.core.replica.serving import backlog as client_turns
from folkmoot.core.replica.serving import output as client_output
from folkmoot.core.replica.serving import read_queue as reading
from folkmoot.core.replica.serving import session_delivery
from folkmoot.core.snapshot import compaction_policy as compacting
from folkmoot.core.snapshot import frames as snapshot_frames
from folkmoot.core.snapshot import receiver as snapshot_receiver
from folkmoot.core.snapshot import sender as snapshot_sender
from folkmoot.core.state import work_budget
from folkmoot.core.state.applying import entry_frame
from folkmoot.server.storage.snapshots import compaction, snapshot_output
from tests.search.sim.options import Options
from tests.support.low_bounds import LIMITS, PORTIONS, lowered


@contextlib.contextmanager
def scaled(options: Options) -> Iterator[None]:
    """Patch the constants with values derived from the options, for the duration of the block."""
    values: list[tuple[ModuleType, str, float]] = [
        (compacting, "SLICE_BYTES", options.slice_bytes),
        (compacting, "RETRY_S", 1.0),
        (snapshot_receiver, "PAUSE_S", 1.0),
        (session_delivery, "FRAME_BYTES", options.frame_bytes),
        (reading, "FRAME_BYTES", options.frame_bytes),
        (client_output, "PULL_BYTES", 2 * options.frame_bytes),
        (client_output, "TURN_BYTES", 4 * options.frame_bytes),
        (outstanding_commands, "ROUTE_BYTES", options.frame_bytes),
        (congestion, "WINDOW_BYTES", min(512 + 64 * options.frame_bytes, 32 << 10)),
        (pipeline, "WINDOW_BYTES", min(512 + 64 * options.frame_bytes, 32 << 10)),
        (client_turns, "SHARE", max(1, options.frame_bytes >> 8)),
        (client_turns, "TURN", max(2, options.frame_bytes >> 6)),
        (applier, "APPLY_BYTES_PER_TURN", options.apply_bytes),
        (work_budget, "BATCH_WORK_MAX", max(2, options.frame_bytes >> 6)),
        (entry_frame, "DUE_MAX", max(2, options.frame_bytes >> 8)),
        (compaction, "STEP_COUNT", max(2, options.block_bytes // 64)),
        (snapshot_output, "BLOCK_BYTES", options.block_bytes),
        (snapshot_frames, "CHUNK_BYTES", options.block_bytes),
        (snapshot_receiver, "CHUNK_BYTES", options.block_bytes),
    ]
    if not options.disk_bytes:
        # On unlimited disks, offer a snapshot again sooner, since the leader need not shrink it
        # first. Also keep no extra log for a transfer, so that trimming sometimes overtakes one.
        values += [(snapshot_sender, "REST_S", 0.5), (disk, "TRANSFER_LOG_RATIO", 0)]
    with contextlib.ExitStack() as stack:
        for module, name, value in values:
            stack.enter_context(mock.patch.object(module, name, value))
        if options.low_bounds:
            stack.enter_context(lowered(options.seed, PORTIONS, LIMITS))
        yield
