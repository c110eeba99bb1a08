"""A lock and a counter that processes share. Run it in two terminals at once.

python examples/first.py
"""

import time

import folkmoot.sync

cluster = folkmoot.sync.open("shared://./data")
print("waiting for the lock")
with cluster.lock("nightly").hold():
    print("run", cluster.counter("runs").add(1), "has the lock")
    time.sleep(5)
