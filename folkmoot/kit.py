"""The base classes of custom primitives. docs/custom-primitives.md builds one, step by step.

The built-in primitives use the same classes. A primitive consists of a state machine, which runs on
every server, and a proxy, which applications call. Choose their base classes by purpose:

    Purpose                                Machine                       Proxy
    State that clients can watch           WatchedMachine                Proxy
    Grants, with a queue of waiters        HeldMachine, SharedMachine    Held, Shared, Entered
    Commands that wait for a condition     WaitingMachine                Waiting

For anything else, subclass `Machine` directly.
"""

from __future__ import annotations

from folkmoot.core.errors import BadCommand, CommandError, ConditionFailed, LimitExceeded, NotHeld
from folkmoot.core.state.contract.signature import (
    Between,
    Count,
    Key,
    Milliseconds,
    Request,
    Size,
    Value,
)
from folkmoot.core.state.machine import (
    Context,
    Machine,
    QueryContext,
    RestoreContext,
    Retention,
    command,
    frees,
    needs,
    operates,
    query,
)
from folkmoot.primitives.base.grant_machine import HeldMachine, SharedMachine
from folkmoot.primitives.base.grant_proxy import Entered, Held, Shared, held_words
from folkmoot.primitives.base.options import ReadOptions, WriteOptions
from folkmoot.primitives.base.proxy import Proxy
from folkmoot.primitives.base.waiting import Waiting
from folkmoot.primitives.base.waiting_machine import WaitingMachine
from folkmoot.primitives.grants.call_origin import acquires
from folkmoot.primitives.grants.guarded_grant import Grant, Guarded
from folkmoot.primitives.grants.lease import Lease
from folkmoot.primitives.values.encoding import Values
from folkmoot.primitives.watching.subscription_table import SubscribedMachine, WatchedMachine
from folkmoot.primitives.watching.watch import Resync, Watch

__all__ = [
    "BadCommand",
    "Between",
    "CommandError",
    "ConditionFailed",
    "Context",
    "Count",
    "Entered",
    "Grant",
    "Guarded",
    "Held",
    "HeldMachine",
    "Key",
    "Lease",
    "LimitExceeded",
    "Machine",
    "Milliseconds",
    "NotHeld",
    "Proxy",
    "QueryContext",
    "ReadOptions",
    "Request",
    "RestoreContext",
    "Resync",
    "Retention",
    "Shared",
    "SharedMachine",
    "Size",
    "SubscribedMachine",
    "Value",
    "Values",
    "Waiting",
    "WaitingMachine",
    "Watch",
    "WatchedMachine",
    "WriteOptions",
    "acquires",
    "command",
    "frees",
    "held_words",
    "needs",
    "operates",
    "query",
]
