"""A server process that requires TLS."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

PROGRAM = sys.executable, "-m", "folkmoot", "--json"


@contextmanager
def secure_server(folder: Path, has_token: bool) -> Iterator[tuple[str, dict[str, str]]]:
    """Yield the URL and the other arguments of `open()`, with a certificate or with a token."""
    command = [*PROGRAM, "up", "--nodes", "1", "--port", "0", "--tls", "--data", folder / "cluster"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as up:
        try:
            url = json.loads(up.stdout.readline())["url"]
            certificates = next(folder.rglob("client-*"))
            yield url, _token(url, certificates) if has_token else {"tls": str(certificates)}
        finally:
            up.terminate()


def _token(url: str, certificates: Path) -> dict[str, str]:
    (authority := certificates.with_name("authority only")).mkdir()
    shutil.copy(certificates / "ca.crt", authority)
    command = [*PROGRAM, "--url", url, "token", "issue", "application", "--full-access"]
    output = subprocess.check_output(
        command, env=os.environ | {"FOLKMOOT_TLS_DIRECTORY": str(certificates)}
    )
    return {"tls": str(authority), "token": json.loads(output)["token"]}
