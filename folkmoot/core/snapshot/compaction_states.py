"""The phase table of compaction.

Pure: no I/O, no clock, no randomness. `CompactionPolicy` applies it. A pair of phase and input is
in `TRANSITIONS`, in `IGNORED`, or impossible.
"""

from __future__ import annotations

from enum import StrEnum, auto


class Phase(StrEnum):
    """What a server's compaction is doing."""

    IDLE = auto()
    SEALING = auto()
    """The active segment is being sealed, because a snapshot can only end where a segment does."""
    SEAL_BACKOFF = auto()
    """There was no space for a new segment."""
    FREEZING = auto()
    """The frozen state is being serialized, one slice per turn."""
    WRITING = auto()
    WRITE_BACKOFF = auto()
    """The write was abandoned, for lack of disk space or for an install that did not complete. The
    storage keeps the frozen state for the next attempt.
    """
    STOPPED = auto()
    """Another member's snapshot is being installed."""
    STOPPED_FREEZING = auto()
    """Another member's snapshot is being installed, which has interrupted FREEZING. If the install
    is abandoned, serialization continues.
    """
    STOPPED_WRITING = auto()
    """Another member's snapshot is being installed, and this server's own is not written yet. If
    the install is abandoned, that write is retried.
    """


class Input(StrEnum):
    """Something that happens to a compaction."""

    AT_BOUNDARY = auto()
    """A compaction is due, and the last applied entry ends a segment."""
    NO_BOUNDARY = auto()
    """A compaction was requested, and the last applied entry is in the active segment."""
    RECLAIMABLE = auto()
    """Rewriting files of the current snapshot would free space."""
    DATA_DELETED = auto()
    SEALED = auto()
    SEAL_FAILED = auto()
    SERIALIZED = auto()
    SAVE_FAILED = auto()
    """A state machine could not save its state."""
    WRITTEN = auto()
    ABANDONED = auto()
    """The storage stopped writing the snapshot, because the disk is full or because another
    member's snapshot is about to be installed.
    """
    TIMER = auto()
    INSTALL_BEGUN = auto()
    INSTALL_ABANDONED = auto()
    INSTALLED = auto()


class Effect(StrEnum):
    """What a transition does."""

    NONE = auto()
    SEAL = auto()
    FREEZE = auto()
    DISCARD_FREEZE = auto()
    WRITE = auto()
    """Give the serialized state to the storage."""
    RETRY = auto()
    REWRITE = auto()
    """Compact again at the index of the current snapshot."""
    DELAY_SEAL = auto()
    DELAY_WRITE = auto()
    FINISH = auto()
    RESET = auto()


STOPPED = frozenset({Phase.STOPPED, Phase.STOPPED_FREEZING, Phase.STOPPED_WRITING})
BACKING_OFF = frozenset({Phase.SEAL_BACKOFF, Phase.WRITE_BACKOFF})

Transition = tuple[Phase, Effect]

_NOTHING_FROZEN: dict[Input, Transition] = {
    Input.AT_BOUNDARY: (Phase.FREEZING, Effect.FREEZE),
    Input.RECLAIMABLE: (Phase.WRITING, Effect.REWRITE),
    Input.INSTALL_BEGUN: (Phase.STOPPED, Effect.NONE),
}
_INSTALLED: dict[Input, Transition] = {Input.INSTALLED: (Phase.IDLE, Effect.RESET)}

TRANSITIONS: dict[Phase, dict[Input, Transition]] = {
    Phase.IDLE: {**_NOTHING_FROZEN, Input.NO_BOUNDARY: (Phase.SEALING, Effect.SEAL)},
    Phase.SEALING: {
        **_NOTHING_FROZEN,
        Input.SEALED: (Phase.IDLE, Effect.NONE),
        Input.SEAL_FAILED: (Phase.SEAL_BACKOFF, Effect.DELAY_SEAL),
    },
    Phase.SEAL_BACKOFF: {**_NOTHING_FROZEN, Input.TIMER: (Phase.IDLE, Effect.NONE)},
    Phase.FREEZING: {
        Input.SERIALIZED: (Phase.WRITING, Effect.WRITE),
        Input.SAVE_FAILED: (Phase.IDLE, Effect.DISCARD_FREEZE),
        Input.INSTALL_BEGUN: (Phase.STOPPED_FREEZING, Effect.NONE),
    },
    Phase.WRITING: {
        Input.WRITTEN: (Phase.IDLE, Effect.FINISH),
        Input.ABANDONED: (Phase.WRITE_BACKOFF, Effect.DELAY_WRITE),
        Input.INSTALL_BEGUN: (Phase.STOPPED_WRITING, Effect.NONE),
    },
    Phase.WRITE_BACKOFF: {
        Input.AT_BOUNDARY: (Phase.FREEZING, Effect.FREEZE),
        Input.DATA_DELETED: (Phase.IDLE, Effect.NONE),  # a new freeze has less to keep
        Input.TIMER: (Phase.WRITING, Effect.RETRY),
        Input.INSTALL_BEGUN: (Phase.STOPPED_WRITING, Effect.NONE),
    },
    Phase.STOPPED: {**_INSTALLED, Input.INSTALL_ABANDONED: (Phase.IDLE, Effect.NONE)},
    Phase.STOPPED_FREEZING: {**_INSTALLED, Input.INSTALL_ABANDONED: (Phase.FREEZING, Effect.NONE)},
    Phase.STOPPED_WRITING: {
        **_INSTALLED,
        Input.WRITTEN: (Phase.STOPPED, Effect.FINISH),
        Input.ABANDONED: (Phase.STOPPED_WRITING, Effect.NONE),
        Input.INSTALL_ABANDONED: (Phase.WRITE_BACKOFF, Effect.DELAY_WRITE),
    },
}

_LATE_SEAL = frozenset({Input.SEALED, Input.SEAL_FAILED})
IGNORED: dict[Phase, frozenset[Input]] = {
    Phase.IDLE: _LATE_SEAL | {Input.DATA_DELETED},
    Phase.SEALING: frozenset({Input.NO_BOUNDARY, Input.DATA_DELETED}),
    Phase.SEAL_BACKOFF: _LATE_SEAL | {Input.NO_BOUNDARY, Input.DATA_DELETED},
    Phase.FREEZING: _LATE_SEAL,
    Phase.WRITING: _LATE_SEAL,
    Phase.WRITE_BACKOFF: frozenset({Input.NO_BOUNDARY}),
    **dict.fromkeys(STOPPED, _LATE_SEAL),
}
"""For each phase, the inputs that change nothing. SEALED and SEAL_FAILED are among them, because
the storage may report on sealing a segment after the SEALING phase has ended.
"""
