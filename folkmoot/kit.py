"""The base classes of custom primitives. docs/custom-primitives.md builds one, step by step.

The built-in primitives use the same classes. A primitive consists of a state machine, which runs on
every server, and a proxy, which applications call. Choose their base classes by purpose:

    Purpose                                Machine                       Proxy
    State that clients can watch           WatchedMachine                Proxy
    Grants, with a queue of waiters        HeldMachine, SharedMachine    Held, Shared, Entered
    Commands that wait for a condition     WaitingMachine                Waiting

For anything else, subclass `Machine` directly.
"""

from folkmoot.core.errors import BadCommand as BadCommand
from folkmoot.core.errors import CommandError as CommandError
from folkmoot.core.errors import ConditionFailed as ConditionFailed
from folkmoot.core.errors import LimitExceeded as LimitExceeded
from folkmoot.core.errors import NotHeld as NotHeld
from folkmoot.core.public_names import export as _export
from folkmoot.core.state.contract.signature import Between as Between
from folkmoot.core.state.contract.signature import Count as Count
from folkmoot.core.state.contract.signature import Key as Key
from folkmoot.core.state.contract.signature import Milliseconds as Milliseconds
from folkmoot.core.state.contract.signature import Request as Request
from folkmoot.core.state.contract.signature import Size as Size
from folkmoot.core.state.contract.signature import Value as Value
from folkmoot.core.state.machine import Context as Context
from folkmoot.core.state.machine import Machine as Machine
from folkmoot.core.state.machine import QueryContext as QueryContext
from folkmoot.core.state.machine import RestoreContext as RestoreContext
from folkmoot.core.state.machine import Retention as Retention
from folkmoot.core.state.machine import command as command
from folkmoot.core.state.machine import frees as frees
from folkmoot.core.state.machine import needs as needs
from folkmoot.core.state.machine import operates as operates
from folkmoot.core.state.machine import query as query
from folkmoot.primitives.base.grant_machine import HeldMachine as HeldMachine
from folkmoot.primitives.base.grant_machine import SharedMachine as SharedMachine
from folkmoot.primitives.base.grant_proxy import Entered as Entered
from folkmoot.primitives.base.grant_proxy import Held as Held
from folkmoot.primitives.base.grant_proxy import Shared as Shared
from folkmoot.primitives.base.grant_proxy import held_words as held_words
from folkmoot.primitives.base.options import ReadOptions as ReadOptions
from folkmoot.primitives.base.options import WriteOptions as WriteOptions
from folkmoot.primitives.base.proxy import Proxy as Proxy
from folkmoot.primitives.base.waiting import Waiting as Waiting
from folkmoot.primitives.base.waiting_machine import WaitingMachine as WaitingMachine
from folkmoot.primitives.grants.call_origin import acquires as acquires
from folkmoot.primitives.grants.guarded_grant import Grant as Grant
from folkmoot.primitives.grants.guarded_grant import Guarded as Guarded
from folkmoot.primitives.grants.lease import Lease as Lease
from folkmoot.primitives.values.encoding import Values as Values
from folkmoot.primitives.watching.subscription_table import SubscribedMachine as SubscribedMachine
from folkmoot.primitives.watching.subscription_table import WatchedMachine as WatchedMachine
from folkmoot.primitives.watching.watch import Resync as Resync
from folkmoot.primitives.watching.watch import Watch as Watch

_export(globals())
