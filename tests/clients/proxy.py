"""A load balancer without affinity: each request goes to the next gateway."""

import itertools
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
