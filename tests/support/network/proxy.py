"""A load balancer without affinity, and a TCP relay that can be cut."""

import itertools
import select
import socket
import socketserver
import threading
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPException
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


@contextmanager
def round_robin(ports):
    """Yield the proxy's URL. It reads `ports` for each request, so a gateway can be replaced."""
    turns = itertools.count()

    class Handler(BaseHTTPRequestHandler):
        def forward(self):
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            turn = next(turns)
            status, reply = 502, b"Bad Gateway"
            for step in range(len(ports)):
                port = ports[(turn + step) % len(ports)]
                with closing(HTTPConnection("127.0.0.1", port)) as upstream:
                    try:
                        upstream.connect()
                    except OSError:
                        continue
                    with suppress(OSError, HTTPException):
                        upstream.request(self.command, self.path, body, dict(self.headers))
                        response = upstream.getresponse()
                        status, reply = response.status, response.read()
                    break
            with suppress(OSError):
                self.send_response_only(status)
                self.end_headers()
                self.wfile.write(reply)

        do_GET = do_PUT = do_POST = do_DELETE = forward  # noqa: N815

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.05]).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


@contextmanager
def relay(address):
    """Yield an address that leads to `address`, and an event that makes it drop all data."""
    host, port = address.rsplit(":", 1)
    cut = threading.Event()

    class Handler(socketserver.BaseRequestHandler):
        def handle(self):
            with suppress(OSError), socket.create_connection((host, int(port))) as far:
                peers = {far: self.request, self.request: far}
                while data := (source := select.select(peers, [], [])[0][0]).recv(1 << 16):
                    if not cut.is_set():
                        peers[source].sendall(data)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.05]).start()
        try:
            yield f"127.0.0.1:{server.server_address[1]}", cut
        finally:
            server.shutdown()
