"""`child.py PARENT_PID COMMAND...`: become a command that Linux kills when its parent exits.

This is a script because `preexec_fn` is unsafe in a parent with threads, such as those of gRPC.
"""

import ctypes
import os
import signal
import sys

PR_SET_PDEATHSIG = 1

if __name__ == "__main__":
    if ctypes.CDLL(None, use_errno=True).prctl(PR_SET_PDEATHSIG, signal.SIGKILL):
        sys.exit(f"prctl failed: {os.strerror(ctypes.get_errno())}")
    if os.getppid() == int(sys.argv[1]):  # the parent may have exited before the call
        os.execvp(sys.argv[2], sys.argv[2:])
