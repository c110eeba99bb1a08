"""The client that runs during each test: it holds a lock and counts, and exits on any error."""

import time

import folkmoot.sync

with folkmoot.sync.open() as cluster, cluster.lock("holder").hold():
    counter = cluster.counter("writes")
    count, pause_s = counter.add(), 0.0
    while True:
        began = time.monotonic()
        count += 1
        assert counter.add() == count, "a write was lost or repeated"
        pause_s = max(pause_s, time.monotonic() - began)
        print(f"count {count} pause {pause_s:.1f}", flush=True)
        time.sleep(0.5)
