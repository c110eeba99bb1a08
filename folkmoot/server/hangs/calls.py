"""Recognizes a call into a custom state machine on a thread's stack."""

from __future__ import annotations

import enum
import traceback
from collections.abc import Iterable, Sequence
from types import CodeType, FrameType

from folkmoot.core.state.machine import Machine
from folkmoot.runtime.stacks import local_of

_CALLERS = ("folkmoot.core.state.", "folkmoot.core.replica.", "folkmoot.server.")
_NOT_CALLERS = ("folkmoot.server.admin.", "folkmoot.server.node", "folkmoot.server.offline.")
"""These also run other code of the application, which may be in a machine's module."""
_SNAPSHOT_MODULES = {"folkmoot.core.state.restore", "folkmoot.core.state.snapshot_freeze"}
_SNAPSHOT_FUNCTIONS = {"pack_state", "trim_entry"}
_FRAMES_SHOWN = 20


class Purpose(enum.Enum):
    """The reason why Folkmoot is running a machine's code."""

    OPERATION = enum.auto()
    """A command, a query, or a hook that does not save or restore state."""
    SNAPSHOT = enum.auto()
    """Saving or restoring state, which may take any time if the state is large."""
    REPLAY = enum.auto()
    """An operation that has returned in an earlier run, so it is at worst slow."""
    IMPORT = enum.auto()


class MachineCall:
    """One running call from Folkmoot into a machine's code."""

    def __init__(self, frame: FrameType, purpose: Purpose) -> None:
        self.frame = frame
        """The call's outermost frame. While it is referenced, no later call has the same object."""
        self.purpose = purpose
        self.stack: Sequence[FrameType] = ()
        """The frames from `frame` inwards, as last sampled."""
        self.elapsed_s = 0.0
        self.is_logged = False

    def describe(self, remark: str) -> str:
        """Return a message with the call's name, its duration, `remark` and its stack."""
        frames = [one for one in self.stack if not module_of(one).startswith(__package__)]
        lines = [(one, one.f_lineno or one.f_code.co_firstlineno) for one in frames]
        stack = "".join(traceback.StackSummary.extract(lines[-_FRAMES_SHOWN:]).format())
        return (
            f"{self.frame.f_code.co_qualname} has not returned after {self.elapsed_s:.0f} s. "
            f"{remark}\n{stack.rstrip()}"
        )


class MachineCode:
    """The code of the custom machines in a process."""

    def __init__(self) -> None:
        self._modules: set[str] = set()
        self._methods: set[CodeType] = set()
        """Includes the wrappers of decorators, which may be defined in other modules."""
        self._importing: set[str] = set()

    def expect(self, names: Iterable[str]) -> None:
        """Recognize the import of these machines, each given as "module:Class"."""
        self._importing = {name.partition(":")[0] for name in names}

    def add(self, machines: Iterable[type[Machine]]) -> None:
        """Recognize calls into these machines, whose import has finished."""
        self._importing = set()
        for base in {base for kind in machines for base in kind.__mro__[:-1]}:
            self._modules.add(base.__module__)
            for member in vars(base).values():
                function = member.fget if isinstance(member, property) else member
                if isinstance(code := getattr(function, "__code__", None), CodeType):
                    self._methods.add(code)

    def owns(self, frame: FrameType) -> bool:
        """Return whether a frame runs a custom machine's method, or other code of its module."""
        is_known = module_of(frame) in self._modules or frame.f_code in self._methods
        return is_known and not is_folkmoot(frame)

    def find_call(self, stack: Sequence[FrameType]) -> MachineCall | None:
        """Return the outermost call into a machine on a stack from `stack_of`, if there is one."""
        is_in_server, purpose = False, Purpose.OPERATION
        for position, frame in enumerate(stack):
            module = module_of(frame)
            if module in self._importing:
                return MachineCall(frame, Purpose.IMPORT)
            if module.startswith(_CALLERS) and not module.startswith(_NOT_CALLERS):
                is_in_server = True
                if module in _SNAPSHOT_MODULES or frame.f_code.co_name in _SNAPSHOT_FUNCTIONS:
                    purpose = Purpose.SNAPSHOT
                elif _replays_finished_entry(frame):
                    purpose = Purpose.REPLAY
            elif is_in_server and self.owns(frame) and is_folkmoot(stack[position - 1]):
                return MachineCall(frame, purpose)
        return None


def _replays_finished_entry(frame: FrameType) -> bool:
    if frame.f_code.co_qualname != "Multiplexer.apply":
        return False
    state = local_of(frame, "self")  # the frame may have ended since it was sampled
    return state is not None and state.entry in state.finished


def module_of(frame: FrameType) -> str:
    """Return the name of the module whose code a frame runs."""
    return str(frame.f_globals.get("__name__"))


def is_folkmoot(frame: FrameType) -> bool:
    """Return whether a frame runs Folkmoot's own code, which includes the built-in machines."""
    return module_of(frame).partition(".")[0] == "folkmoot"
