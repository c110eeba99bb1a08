"""A server's HTTP port as an ASGI application, and an HTTP server to run it."""

from folkmoot.core.public_names import export as _export
from folkmoot.server.admin.app import AdminApp as AdminApp
from folkmoot.server.admin.http import HttpServer as HttpServer

_export(globals())
