"""Reports a server's state to systemd, with the datagram protocol of sd_notify(3)."""

from __future__ import annotations

import logging
import os
import socket
import sys

VARIABLE = "NOTIFY_SOCKET"
_READY_TIMEOUT_S = 30.0
"""How long to wait if systemd's queue is full, as it can be during boot."""


def notify(log: logging.Logger, status: str, *, is_ready: bool = False) -> None:
    """Set the line that `systemctl status` shows. Does nothing outside a `Type=notify` unit.

    `is_ready` also completes the unit's start. Only that message can block.
    """
    if sys.platform == "linux" and (address := os.environ.get(VARIABLE)):
        message = "READY=1\n" * is_ready + f"STATUS={' '.join(status.split())[:900]}"
        path = f"\0{address[1:]}" if address.startswith("@") else address
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as link:
                link.settimeout(_READY_TIMEOUT_S if is_ready else 0)
                link.connect(path)
                link.send(message.encode(errors="replace"))
        except OSError as error:
            level = logging.WARNING if is_ready else logging.DEBUG
            log.log(level, "cannot notify systemd at %s=%s: %s", VARIABLE, address, error)
