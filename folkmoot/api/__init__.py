"""The async API above the primitives. Applications import these names from `folkmoot`.

`opening.open` resolves a URL to a `Cluster`, which owns one client and creates proxies by name.
`Transaction`, `HandOver` and `wait_any` span several resources. This package keeps no replicated
state: every change is a command that goes through the client.

Read `opening.py` and `client/url.py` first, then `cluster.py` and `closing.py`. The `cluster_*.py`
modules declare the methods of `Cluster` by subject, and most others implement one of them.
`detached_grants.py` serves the HTTP gateway, and `surroundings.py` has the hooks that
`folkmoot.testing` uses.

May import `shared` and the layers below it.
"""
