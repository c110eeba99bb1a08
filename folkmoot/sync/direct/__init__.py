"""The direct path: a lone caller sends its request and reads the reply without the event loop.

While the loop sleeps, it lends the sockets of idle sessions (`lender.py`). A signal handler or a
finalizer can raise, block or call the cluster between any two lines of the borrower. So a borrower
holds no lock while Python code runs, and changes shared state only in atomic steps (`loan.py`).
The loop ends every loan when it wakes, and finishes whatever is incomplete.

`calls.py` has reads and writes, and `locks.py` has locks. See docs/internals/blocking.md.

May import `sync`.
"""
