"""A primary that keeps its leadership through a crash, and loses it when its main loop hangs.

    export FOLKMOOT_URL=shared://./data
    python examples/primary.py a.lease pg_isready -p 5432
    python examples/primary.py b.lease pg_isready -p 5433

The arguments are a file for this instance's lease, and a health check. Kill the primary with
`kill -9` and restart it within the TTL: it continues with the same fencing token. If its health
check hangs or keeps failing, nothing renews the lease, and the standby takes over.

Run one process per file: processes that share a lease lead together.
"""

import os
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

import folkmoot
import folkmoot.sync

TTL_S = float(os.environ.get("LEASE_TTL", "30"))


def own_lease(cluster: folkmoot.sync.Cluster, path: Path) -> folkmoot.sync.Lease:
    """Continue with the lease of the previous run, or else create one."""
    with suppress(FileNotFoundError, folkmoot.LeaseLost):
        return cluster.find_lease(path.read_text())
    lease = cluster.lease(TTL_S, label=path.stem)
    new = path.with_name(f"{path.name}.new")
    new.touch(mode=0o600)  # the ID is a secret
    new.write_text(lease.id)
    new.replace(path)
    return lease


def promote(term: folkmoot.sync.Term[Any]) -> None:
    print("primary with token", term.token, flush=True)


def demote(term: folkmoot.sync.Term[Any]) -> None:
    print("demoted", flush=True)


def main(path: Path, health_check: list[str]) -> None:
    with folkmoot.sync.open() as cluster:
        election = cluster.election("primary", str)
        while True:
            lease = own_lease(cluster, path)
            with (
                suppress(folkmoot.LeaseLost),  # rejoin with a new lease
                election.campaign(value=path.stem, lease=lease, on_elected=promote, on_lost=demote),
            ):
                while True:
                    if subprocess.run(health_check, check=False).returncode == 0:  # noqa: S603
                        lease.renew()
                    time.sleep(TTL_S / 10)


if __name__ == "__main__":
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    main(Path(sys.argv[1]), sys.argv[2:])
