def post_fork(server, worker):
    from tests.applications.hosted import work

    work.subscribe()
