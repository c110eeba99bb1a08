def post_fork(server, worker):
    from tests.testbeds.applications.hosted import work

    work.subscribe()
