"""Grants for threads: ownership of a lock, permits, leadership or a job.

The async client acquires the grant, and tracks its state in a `Claim`. A blocking `Grant` wraps the
async one, and attaches a `Holder` to the claim. If the grant is lost, the event loop notifies the
holder, which sets `grant.lost` and interrupts the calls inside the grant's `with` block.

Ctrl-C must not leave a grant held that the application never received. Code that passes a grant on
therefore calls `Grant.abandon()` if it is interrupted. See `sync/runtime/__init__.py` for the
points at which that can happen.

Reading order:

1. `classes.py` has `Grant` and its subclasses, and `holder.py` reports a loss to a thread.
2. `obtaining.py` acquires grants.
3. `context_managers.py` ties a grant to a `with` statement.
4. `functions.py` and `exclusive.py` tie a grant to a function call.

Within `sync`, it may import only the modules that `.importlinter` lists below it.
"""
