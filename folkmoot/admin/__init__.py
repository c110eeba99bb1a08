"""The admin port of a server: the page, metrics, health and status over HTTP.

http.py       the listener: TLS and HTTP/1.1, for any ASGI application
app.py        the paths, as an ASGI application that can be mounted elsewhere, too
questions.py  asks the server what a request wants to know, as a client would
metrics.py    from its answer to Prometheus' format
page.html     the page; `page_data.py` has what it shows, `actions.py` what it can do
data.html     the data browser, with `data_*.py`; loaded on first use if `admin.browse_data` is set
"""

from folkmoot.admin.app import AdminApp
from folkmoot.admin.http import HttpServer

__all__ = ["AdminApp", "HttpServer"]
