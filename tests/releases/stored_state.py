"""Record what each machine stores in a snapshot, for `test_stored_state.py`.

After raising a `type_version` or `PROGRAM_LEVEL`, or adding a machine, run:

    python -m tests.releases.stored_state [LOGS]

It appends a record to stored_state.json. Never edit a released record: at those versions, a
snapshot may be sent to a server of that release. LOGS is a file of `old_logs.py` in this directory,
by default that of the last record. A new machine needs logs that use it.
"""

import hashlib
import json
import sys
from collections import defaultdict

from folkmoot.core.config import LimitsConfig, with_replicated_limits
from folkmoot.core.protocol.batch import decode_batch
from folkmoot.core.protocol.codec import pack, unpack
from folkmoot.core.protocol.levels import higher
from folkmoot.core.protocol.snapshot_data import RecordKind
from folkmoot.core.state.machine import Registry
from folkmoot.core.state.multiplexer import Multiplexer
from folkmoot.primitives import BUILTIN_MACHINES
from tests.releases import old_logs
from tests.releases.archives import RECORDED
from tests.support.core.snapshot_twin import finish

PATH = RECORDED / "stored_state.json"
BATCHES_PER_SNAPSHOT = 5


def current_levels():
    return higher({}, Registry.of(BUILTIN_MACHINES).levels)


def digests(logs, levels):
    """Replay logs at these versions, and hash what the snapshots store for each type."""
    registry, hashes = Registry.of(BUILTIN_MACHINES), defaultdict(hashlib.sha256)
    for log in logs:
        state = Multiplexer(registry, with_replicated_limits(LimitsConfig(), log.limits))
        state.levels = levels
        for number, data in enumerate(log.batches):
            state.apply(decode_batch(data))
            state.levels = levels  # a configuration entry may have replaced them
            if number % BATCHES_PER_SNAPSHOT == 0:
                for name, stored in _stored(finish(state.freeze())):
                    hashes[name].update(stored)
    return {name: hashes[name].hexdigest()[:16] for name in sorted(hashes)}


def _stored(frozen):
    for (kind, _), data in sorted(frozen.records.items()):
        if data is not None:
            yield unpack(data)[2] if kind == RecordKind.RESOURCE else RecordKind(kind).name, data
    ledger = frozen.ledger
    yield (
        "ITEMS",
        pack([[*ledger.retained], *ledger.retained_many.items(), *ledger.restated.items()]),
    )


def main(name=None):
    records = json.loads(PATH.read_text())
    name, levels = name or records[-1]["logs"], current_levels()
    if any((one["logs"], one["levels"]) == (name, levels) for one in records):
        raise SystemExit(f"{name} is already recorded at versions {levels}: raise a version first")
    found = digests(old_logs.load(RECORDED / name), levels)
    records.append({"logs": name, "levels": levels, "digests": found})
    PATH.write_text(json.dumps(records, indent=1) + "\n")


if __name__ == "__main__":
    main(*sys.argv[1:])
