"""Everything that adapts Folkmoot to its host, and that both clients and servers need.

`system` has what differs between operating systems, and `cancellation` stops async code. `loggers`
has the library's loggers. `data_layout`, `data_directory` and `new_directory` name the files of a
data directory, and check its path and volume. The other modules are clocks, threads and wakeups
that work on asyncio and trio, with gevent, and with frozen time.

The client and the server each have one task that owns their state. Callbacks and threads queue
input for that task and set its `Wakeup`. The caller of an operation waits for the result in a
`Waiter`. In reading order:

    backend     which event loop and which task are running
    wakeup      `Wakeup` and `Waiter`
    loop_clock  the clock for deadlines, which includes the time that the host was suspended
    real_time   timers that keep running while a test freezes time
    native      operating system threads and locks under gevent
    stacks      the frames of running threads
    reloader    detects the parent process of a development server's reloader
    lazy_names  imports a package's public names on first use
    object_paths  finds the objects of one value in another, by identity

May import only `core`. Pure code must not import this package.
"""
