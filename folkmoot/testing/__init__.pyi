# The public names, for type checkers and editors. At run time, `_NAMES` in `__init__.py` has them.
# ruff: noqa: TID252 - as in `_NAMES`, module names are relative to the package

from .machine import MachineHarness as MachineHarness
from .machine import check_machine as check_machine
from .servers import Servers as Servers
from .servers import three_servers as three_servers
from .simulated_run import simulate as simulate
from .simulation import Process as Process
from .simulation import Simulation as Simulation
