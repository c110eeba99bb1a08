"""Re-exports names from `grants/`, so that imports written for earlier releases keep working."""

from folkmoot.sync.grants.classes import Firing, Grant, Task, Term, counterpart_of, thread_grant
from folkmoot.sync.grants.context_managers import Entered, Guarded, Locks
from folkmoot.sync.grants.exclusive import exclusive
from folkmoot.sync.grants.functions import call_here, call_under, finished_answer, run_under
from folkmoot.sync.grants.obtaining import (
    LockRequest,
    obtain,
    obtain_all,
    obtain_any,
    release_through,
)

__all__ = [
    "Entered",
    "Firing",
    "Grant",
    "Guarded",
    "LockRequest",
    "Locks",
    "Task",
    "Term",
    "call_here",
    "call_under",
    "counterpart_of",
    "exclusive",
    "finished_answer",
    "obtain",
    "obtain_all",
    "obtain_any",
    "release_through",
    "run_under",
    "thread_grant",
]
