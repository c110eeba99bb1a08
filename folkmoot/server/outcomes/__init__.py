"""Keeps a replay from silently changing what the log's entries did when they were first applied.

A starting server replays its log with the installed machines. If their logic has changed, it could
undo acknowledged writes without any exception. A server with custom machines therefore records each
batch's *outcome*: which commands were rejected, which resources broke, and digests of the custom
resources that changed. Results and error messages are left out. Every replay is compared with
these records:

    difference                         changed code                      unchanged code
    a command is newly rejected        refused                           refused (see below)
    a command newly succeeds           refused                           reported
    a resource's state                 refused, or reported if its       reported
                                       class is not strict

Unchanged code is refused only if no earlier replay has differed. Otherwise there may be nothing to
go back to. Its state is never a reason, because correct machines can have unordered snapshots.
After a replay that was not refused, a server replaces the records with that replay's outcomes,
which it now serves.

The records are local to one member (server/storage/metadata/outcomes_file.py), and a batch without
one is not checked. In reading order:

    records       the contents of a record
    digests       the digest of one resource
    fingerprint   decides whether a machine's code has changed
    check         compares a replay with the records
    recorder      writes the records of a running server

May import the server's loop and storage, `runtime` and `core`.
"""
