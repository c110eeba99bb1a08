"""The time of a backup, with and without erasing deleted data.

Run it with `python -m benchmarks.scale.backups`. It fills a map with `set_many`, and deletes one
key of each batch, so that erasing must rewrite every entry of every file.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
import tempfile
import time

import folkmoot.sync

BATCH = 1000
VALUE = "v" * 100


def save(folder: str, *options: str) -> float:
    """Save a backup, and return the seconds that it took."""
    command = [sys.executable, "-m", "folkmoot", "--url", f"shared://{folder}/data", "--json"]
    command += ["snapshot", "save", f"{folder}/backup.fm", "--force", *options]
    started = time.perf_counter()
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
    return time.perf_counter() - started


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, default=1_000_000)
    firsts = range(0, parser.parse_args().keys, BATCH)
    with (
        tempfile.TemporaryDirectory() as folder,
        folkmoot.sync.open(f"shared://{folder}/data") as cluster,
    ):
        values = cluster.map("values")
        for first in firsts:
            values.set_many({f"key/{number}": VALUE for number in range(first, first + BATCH)})
        save(folder)
        for first in firsts:
            values.delete(f"key/{first}")
        keeping_s, erasing_s = save(folder, "--keep-deleted"), save(folder)
    print(
        f"keeping {keeping_s:.1f} s, erasing {erasing_s:.1f} s, ratio {erasing_s / keeping_s:.1f}"
    )


if __name__ == "__main__":
    main()
