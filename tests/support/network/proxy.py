"""A load balancer without affinity, and a TCP relay that can be cut or slowed."""

import itertools
import socket
import socketserver
import threading
import time
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPException
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from folkmoot.core.protocol.address import parse_address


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
def relay(*addresses, reply_bytes_per_s=None):
    """Run a TCP relay that forwards each new connection to the next of `addresses`.

    Yields the relay's address, and an event. While the event is set, the relay drops all data.

    There are no health checks: a dead target closes the client's connection.
    """
    targets, cut = itertools.cycle(addresses), threading.Event()

    def copy(source, target, bytes_per_s=None):
        with suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(8 << 10):
                if bytes_per_s:
                    time.sleep(len(data) / bytes_per_s)
                if not cut.is_set():
                    target.sendall(data)
        with suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)  # also ends the other direction

    class Handler(socketserver.BaseRequestHandler):
        def handle(self):
            with suppress(OSError), socket.create_connection(parse_address(next(targets))) as far:
                requests = threading.Thread(target=copy, args=[self.request, far])
                requests.start()
                copy(far, self.request, reply_bytes_per_s)
                requests.join()

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as server:
        # Do not wait for open connections on exit. That would block the caller's event loop, which
        # may be the one that has to close them.
        server.daemon_threads = True
        server.socket.listen(128)
        threading.Thread(target=server.serve_forever, args=[0.05]).start()
        try:
            yield f"127.0.0.1:{server.server_address[1]}", cut
        finally:
            server.shutdown()
