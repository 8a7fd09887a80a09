"""A proxy in front of MinIO that records requests, and imitates the faults of a store or a network."""

import contextlib
import enum
import http.server
import socketserver
import ssl
import sys
import threading
import traceback
from typing import Self

from .minio import Answer, Minio
from .nodes import free_addresses

FULL = b"<Error><Code>XMinioStorageFull</Code><Message>The disk of the store is full.</Message></Error>"


class Fault(enum.Enum):
    """A behaviour of the proxy."""

    NONE = enum.auto()
    # Requests wait until the fault ends, and then arrive late.
    HANGS = enum.auto()
    # Puts are refused.
    FULL = enum.auto()
    # The first put of each name takes effect, and its connection closes without an answer.
    LOSES_ANSWERS = enum.auto()
    # Puts lose their header If-None-Match.
    OVERWRITES = enum.auto()


class Proxy(socketserver.ThreadingTCPServer):
    """Serves on a free loopback port inside of a `with` block; with `tls`, as HTTPS."""

    daemon_threads = True
    request_queue_size = 128

    def __init__(self, minio: Minio, tls: ssl.SSLContext | None = None) -> None:
        self.host = free_addresses(1)[0].partition(":")[0]
        super().__init__((self.host, 0), Handler)
        self.minio, self.fault, self.changed = minio, Fault.NONE, threading.Condition()
        self.endpoint = f"{'https' if tls else 'http'}://{self.host}:{self.server_address[1]}"
        # The method and the target of each request, and the targets whose answer was lost.
        self.requests: list[tuple[str, str]] = []
        self.lost: set[str] = set()
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)

    def __enter__(self) -> Self:
        """Starts to serve."""
        threading.Thread(target=self.serve_forever, daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        """Closes the port."""
        self.shutdown()
        self.server_close()

    def handle_error(self, *_: object) -> None:
        """Prints an error, unless a client has closed its connection or refused the certificate."""
        if not isinstance(sys.exception(), OSError):
            traceback.print_exc()

    def imitate(self, fault: Fault) -> None:
        """Sets the behaviour for the requests that wait, and for later ones."""
        with self.changed:
            self.fault = fault
            self.changed.notify_all()

    def answer(self, method: str, target: str, headers: dict[str, str], body: bytes) -> Answer | None:
        """Returns the answer to a request, or None if it is lost."""
        with self.changed:
            self.requests.append((method, target))
            self.changed.wait_for(lambda: self.fault != Fault.HANGS)
            fault = self.fault if method == "PUT" else Fault.NONE
        if fault == Fault.FULL:
            return Answer(507, [("Content-Type", "application/xml")], FULL)
        if fault == Fault.OVERWRITES:
            # The client's signature covers the header, so the request needs a new one.
            return self.minio.signed(method, target, body)
        answer = self.minio.send(method, target, headers, body)
        if fault == Fault.LOSES_ANSWERS and target not in self.lost:
            self.lost.add(target)
            return None
        return answer


class Handler(http.server.BaseHTTPRequestHandler):
    """Serves one connection of a proxy."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Proxy

    def forward(self) -> None:
        """Serves one request."""
        assert "Transfer-Encoding" not in self.headers, "S3 needs the length of a body"
        length = int(self.headers.get("Content-Length", 0))
        body, answer = self.rfile.read(length), None
        if len(body) == length:
            with contextlib.suppress(OSError):
                answer = self.server.answer(self.command, self.path, dict(self.headers.items()), body)
        if answer is None:
            self.close_connection = True
            return
        self.send_response_only(answer.status)
        headers = {name.lower(): value for name, value in answer.headers}
        headers.pop("transfer-encoding", None)
        for name, value in ({"content-length": str(len(answer.body))} | headers).items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(answer.body)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = forward
