"""Building blocks for logs, audit records and error messages.

Pure code cannot log, so it emits records that the server writes: a `TraceEvent` (`trace.py`) goes
to the server's log, and an `Audited` (`audit.py`) to the audit trail. Read those two first. The
other modules are independent helpers:

    status            the type of a server's status
    limits            the table of everything that fills up or expires
    sizes             formats byte counts
    error_text        the words for an error of the operating system
    reminder          backoff for a warning that repeats
    printable         escapes external text, which must pass through it before being displayed
    usage_hints       errors that show the correct way to call the API
    guessed_names     method names of other libraries, and their counterparts
    internal_members  hides library-only members of public classes
    lease_names       display names of leases
    damage_advice     the remedies for damaged or lost data files
    rescue_advice     the command to recommend for a broken resource
    server_texts      recognizes and rewords the fixed texts of servers

Any package may import this one. It may import only the foundation modules, such as `core.errors`.
"""
