"""A server's HTTP port: the web console, metrics, health and status.

`AdminApp` is an ASGI application that can also be mounted elsewhere. `HttpServer` serves it.
Applications import both from `folkmoot.admin`.

    questions.py  queries the server, as a client would
    metrics.py    converts the answers to the Prometheus format
    page.html     the console; `page_data.py` has its data and `actions.py` its actions
    findings.py   selects the findings of `folkmoot doctor` that a viewer may see
    data.html     the data browser, with `data_*.py`; loaded only if `admin.browse_data` is set
    owner.py      the console on a shared directory's socket; `relay.py` connects a browser to it

May import `server`, except for `node` and `offline`, and the layers below it.
"""
