"""The direct path: a calling thread sends its request and reads the reply without the event loop.

While the loop sleeps, it lends out the socket of each idle session. A thread that uses such a
*loan* is a *borrower*. The borrower *publishes* its request on the loan, sends it, reads the reply,
and *commits* the result. The loop ends every loan when it wakes, and *adopts* a request that was
published but not committed: it finishes that request as an ordinary operation.

A signal handler or a finalizer can raise, block or call the cluster between any two lines of the
borrower. So a borrower holds no lock while Python code runs, and changes shared state only in
sequences of C calls that nothing can interrupt. The one exception is the TLS state, for which the
loop waits only briefly.

Read `lender.py` first, then `loan.py` and `exchange.py`. `calls.py` has reads and writes,
`locks.py` has locks, `secure_loan.py` adds TLS, and `patches.py` detects mocked methods. See
docs/internals/blocking.md.

May import `sync`.
"""
