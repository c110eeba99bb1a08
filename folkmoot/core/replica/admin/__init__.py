"""Handles ADMIN frames: the requests of operators, monitoring tools and joining servers.

An admin request needs no session and is not itself a log entry. Each server answers from its own
state, so a tool that wants a view of the whole cluster asks every member. Handlers never wait: a
membership change that cannot start yet returns None, and the client repeats the request.

Start with `dispatch.py`. `AdminRequests` checks the caller's rights and the arguments, calls the
handler method that has the operation's name, and writes the audit trail. A decorator on each
handler declares the right that it needs. Most handlers are in:

- `status.py`: `StatusReport`, for status, metrics and queue statistics.
- `member_requests.py`: `MemberRequests`, for membership, leadership transfers and draining.
- `session_requests.py`: `SessionRequests`, for sessions, leases and their holdings.

Pure: no I/O, no clock, no randomness.

Of the replica's subpackages, it may import `serving` and `membership`.
"""
