"""Changes that make a Python process resemble one on another system. A `.pth` file applies them.

They cover the names and limits that Folkmoot meets, not the kernel's behaviour: passing here does
not show that anything works with kqueue, APFS, mandatory locks or access lists.
"""

import errno
import os
import sys

PROJECT = {"folkmoot", "tests", "tools", "benchmarks"}
SOCKET_PATH_BYTES = 104
OPEN_MAX = 10_240
ASLEEP_S = 86_400
LINUX_ONLY = {
    "os": "eventfd fdatasync memfd_create pidfd_open posix_fallocate sched_getaffinity O_TMPFILE",
    "time": "CLOCK_BOOTTIME",
    "_socket": "SO_PEERCRED TCP_INFO TCP_KEEPIDLE TCP_USER_TIMEOUT",
}


def portable():
    """Use the endpoint and the process proof of Windows. All else remains Linux."""
    sys.emulated = "portable"
    choosers = "folkmoot.runtime.system.endpoint", "folkmoot.runtime.system.process_proof"
    _report_platform(lambda module: "win32" if module in choosers else "linux")


def macos():
    """Appear as macOS to this project's modules. Libraries still see Linux."""
    import selectors

    if hasattr(sys, "emulated"):  # a virtual environment reads its .pth files twice
        return
    sys.emulated = "macos"
    for module, names in LINUX_ONLY.items():
        found = vars(__import__(module))
        for name in names.split():
            found.pop(name, None)
        if "__all__" in found:
            found["__all__"] = [name for name in found["__all__"] if name in found]
    selectors.DefaultSelector = selectors.PollSelector
    _add_macos_calls()
    _report_platform(lambda module: "darwin" if module.split(".")[0] in PROJECT else "linux")
    sys.addaudithook(_refuse_as_macos)


def wine():
    """Add a rule of Windows that Wine lacks: a directory with open files cannot be renamed."""
    import _winapi

    def rename(old, new, *, unchecked=os.rename):
        alone = _winapi.GENERIC_READ, 0, 0, _winapi.OPEN_EXISTING, 0, 0
        for folder, _, names in os.walk(old):
            for name in names:
                _winapi.CloseHandle(_winapi.CreateFile(os.path.join(folder, name), *alone))
        unchecked(old, new)

    sys.emulated, os.rename = "wine", rename


def _report_platform(platform_for):
    def missing(name):
        if name != "platform":
            raise AttributeError(f"module 'sys' has no attribute {name!r}")
        return platform_for(_module_of(sys._getframe(1)))

    sys.__getattr__ = missing
    vars(sys).pop("platform", None)


def _module_of(frame):
    return frame.f_globals.get("__name__") or ""


def _add_macos_calls():
    import ctypes
    import fcntl
    import resource
    import time

    control, sync, read_clock = fcntl.fcntl, os.fsync, time.clock_gettime
    get_limit, set_limit = resource.getrlimit, resource.setrlimit
    with open("/proc/sys/kernel/random/boot_id", "rb") as file:
        settings = {b"kern.bootsessionuuid": file.read().strip().upper()}

    def file_control(descriptor, command, argument=0):
        if command == fcntl.F_FULLFSYNC:
            return sync(descriptor)
        if command in range(36, 39):  # open file description locks
            raise _error(errno.EINVAL)
        return control(descriptor, command, argument)

    def sysctlbyname(_, name, value, *__):
        value.value = settings[name]
        return 0

    def getrlimit(kind):
        soft, hard = get_limit(kind)
        is_default = kind == resource.RLIMIT_NOFILE and hard >= OPEN_MAX
        return soft, resource.RLIM_INFINITY if is_default else hard

    def setrlimit(kind, limits):
        soft, hard = limits  # Linux refuses an infinite number of descriptors too
        set_limit(kind, (soft, get_limit(kind)[1] if hard == resource.RLIM_INFINITY else hard))

    fcntl.F_FULLFSYNC, fcntl.fcntl, ctypes.CDLL.sysctlbyname = 51, file_control, sysctlbyname
    resource.getrlimit, resource.setrlimit = getrlimit, setrlimit
    # CLOCK_MONOTONIC counts sleep, unlike time.monotonic().
    time.clock_gettime = lambda kind: read_clock(kind) + ASLEEP_S * (kind == time.CLOCK_MONOTONIC)


def _refuse_as_macos(event, arguments):
    if event in ("socket.bind", "socket.connect"):
        place = arguments[1]
        if isinstance(place, tuple):
            host = str(place[0])
            if event == "socket.bind" and host.startswith("127.") and host != "127.0.0.1":
                raise _error(errno.EADDRNOTAVAIL)
            return
        if len(os.fsencode(place)) >= SOCKET_PATH_BYTES:
            raise OSError("AF_UNIX path too long")
    elif event in ("open", "os.listdir", "os.scandir"):
        place = arguments[0]
    else:
        return
    if str(place).split("/")[:2] in (["", "proc"], ["", "sys"]) and _caller() in PROJECT:
        raise _error(errno.ENOENT)


def _caller():
    """Return the nearest package on the stack that is not part of Python."""
    frame = sys._getframe(2)
    while frame.f_back and _module_of(frame).split(".")[0] in sys.stdlib_module_names:
        frame = frame.f_back
    return _module_of(frame).split(".")[0]


def _error(number):
    return OSError(number, os.strerror(number))
