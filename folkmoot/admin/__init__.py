"""The admin port of a server: metrics, health and status over HTTP.

http.py       the listener: TLS and HTTP/1.1, for any ASGI application
app.py        the paths, as an ASGI application that can be mounted elsewhere, too
questions.py  asks the server what a request wants to know, as a client would
metrics.py    from its answer to Prometheus' format
"""

from folkmoot.core.errors import ConfigError

try:
    from folkmoot.admin.app import AdminApp
    from folkmoot.admin.http import HttpServer
except ModuleNotFoundError as error:
    raise ConfigError(
        f"the admin port needs the package {error.name}: pip install 'folkmoot[admin]'"
    ) from None

__all__ = ["AdminApp", "HttpServer"]
