# The public names. `__init__.py` reads this list, and imports each name on first use.
# ruff: noqa: TID252 - lazy_loader takes module names relative to the package

from .machine import MachineHarness as MachineHarness
from .machine import check_machine as check_machine
from .servers import Servers as Servers
from .servers import three_servers as three_servers
from .simulated_run import simulate as simulate
from .simulation import Process as Process
from .simulation import Simulation as Simulation
