"""Runs MinIO, an S3 server, with made-up keys, and sends signed requests to it."""

import contextlib
import functools
import hashlib
import hmac
import http.client
import re
import subprocess
import time
from pathlib import Path
from typing import NamedTuple, Self
from urllib.parse import quote, urlencode
from xml.etree import ElementTree

from .nodes import TIME_LIMIT_SECONDS, free_addresses, kill, wait_until

INSTALL = Path(__file__).resolve().parents[2] / "tests/checks/install.sh"
KEY_ID, SECRET, REGION = "made-up-id", "made-up-secret-7f3a", "us-east-1"
BUCKET = "vault"


class Answer(NamedTuple):
    """An HTTP response."""

    status: int
    headers: list[tuple[str, str]]
    body: bytes


@functools.cache
def program() -> str:
    """Returns the path of MinIO, and installs it if it is missing."""
    script = 'source "$1"; need bucket >&2; echo "$tools/bin/minio"'
    return subprocess.run(["bash", "-ec", script, "-", INSTALL], stdout=subprocess.PIPE, text=True, check=True).stdout.strip()


def variables(endpoint: str) -> dict[str, str]:
    """Returns the variables of a client. They forbid it to ask the machine for a role."""
    keys = {"AWS_ACCESS_KEY_ID": KEY_ID, "AWS_SECRET_ACCESS_KEY": SECRET}
    # A client that ignores the first of these still does not reach the machine's metadata service.
    no_role = {"AWS_EC2_METADATA_DISABLED": "true", "AWS_EC2_METADATA_SERVICE_ENDPOINT": endpoint}
    return keys | no_role | {"AWS_ENDPOINT_URL": endpoint, "AWS_REGION": REGION}


def signed_headers(method: str, host: str, target: str) -> dict[str, str]:
    """Returns the headers of AWS Signature Version 4. The path and the query of `target` must be encoded and sorted."""
    path, _, query = target.partition("?")
    now, payload = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime()), "UNSIGNED-PAYLOAD"
    headers = {"host": host, "x-amz-content-sha256": payload, "x-amz-date": now}
    names, scope = ";".join(headers), f"{now[:8]}/{REGION}/s3/aws4_request"
    request = "\n".join([method, path, query, *(f"{name}:{value}" for name, value in headers.items()), "", names, payload])
    text = "\n".join(["AWS4-HMAC-SHA256", now, scope, hashlib.sha256(request.encode()).hexdigest()])
    signature = f"AWS4{SECRET}".encode()
    for part in *scope.split("/"), text:
        signature = hmac.digest(signature, part.encode(), "sha256")
    fields = f"Credential={KEY_ID}/{scope}, SignedHeaders={names}, Signature={signature.hex()}"
    return headers | {"authorization": f"AWS4-HMAC-SHA256 {fields}"}


class Minio:
    """A server with its objects in `home/minio`. As a context manager, it serves `BUCKET` inside of the block."""

    process: subprocess.Popen[str]

    def __init__(self, home: Path, address: str | None = None) -> None:
        self.home, self.address = home, address or free_addresses(1)[0]
        self.endpoint, self.log = f"http://{self.address}", home / "minio.log"

    def __enter__(self) -> Self:
        """Starts the server."""
        try:
            self.start()
        except BaseException:
            self.kill()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        """Kills the server."""
        self.kill()

    def start(self) -> None:
        """Starts the server, with the objects of an earlier start, and waits until it has the bucket."""
        # No other variable may reach it: the caller's could be real credentials.
        env = {"HOME": str(self.home), "MINIO_ROOT_USER": KEY_ID, "MINIO_ROOT_PASSWORD": SECRET}
        env |= {"MINIO_UPDATE": "off", "MINIO_BROWSER": "off", "AWS_EC2_METADATA_DISABLED": "true"}
        command = [program(), "server", "--quiet", f"--address={self.address}", str(self.home / "minio")]
        with self.log.open("a") as log:
            self.process = subprocess.Popen(command, env=env, stdin=subprocess.DEVNULL, stdout=log, stderr=log, text=True)

        def has_bucket() -> bool:
            if self.process.poll() is not None:
                raise SystemExit(f"FAILED: MinIO has ended\n{self.log.read_text(errors='replace')[-2000:]}")
            try:
                return self.signed("PUT", f"/{BUCKET}").status in (200, 409)
            except OSError, http.client.HTTPException:
                return False

        wait_until("MinIO serves", has_bucket)

    def kill(self) -> None:
        """Kills the server if it runs."""
        if hasattr(self, "process"):
            kill(self.process)

    def send(self, method: str, target: str, headers: dict[str, str], body: bytes) -> Answer:
        """Sends a request as it is."""
        with contextlib.closing(http.client.HTTPConnection(self.address, timeout=TIME_LIMIT_SECONDS)) as connection:
            connection.request(method, target, body or None, headers)
            answer = connection.getresponse()
            return Answer(answer.status, answer.getheaders(), answer.read())

    def signed(self, method: str, target: str, body: bytes = b"") -> Answer:
        """Signs a request, and sends it."""
        return self.send(method, target, signed_headers(method, self.address, target), body)

    def call(self, method: str, path: str, query: dict[str, str] | None = None, body: bytes = b"") -> bytes:
        """Sends a request for `BUCKET` or `BUCKET/NAME` that must succeed, and returns the body of its answer."""
        target = f"/{quote(path)}?{urlencode(sorted((query or {}).items()), quote_via=quote)}".removesuffix("?")
        answer = self.signed(method, target, body)
        if answer.status >= 300:
            raise SystemExit(f"FAILED: MinIO answers {method} {target} with {answer.status}: {answer.body!r}")
        return answer.body

    def names(self, prefix: str, pattern: str = "") -> list[str]:
        """Returns the names of the objects in `BUCKET` that begin with a prefix, and contain a pattern."""
        found: list[str] = []
        query = {"list-type": "2", "prefix": prefix}
        while True:
            page = ElementTree.fromstring(self.call("GET", BUCKET, query))
            found += [key.text or "" for key in page.iterfind("{*}Contents/{*}Key")]
            if not (token := page.findtext("{*}NextContinuationToken")):
                return [name for name in found if re.search(pattern, name)]
            query["continuation-token"] = token
