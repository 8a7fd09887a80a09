"""Members of groups with group.protocol=consumer that send one request at a time, when they are told to."""

import io
import socket
import struct
import time
from collections.abc import Sequence

from lib.nodes import TIME_LIMIT_SECONDS

HEARTBEAT, COMMIT = 68, 8
# The error codes after which a client asks again, and those after which it joins again.
NO_COORDINATOR = {14, 15, 16}
NO_MEMBER = {25, 110}


def varint(number: int) -> bytes:
    """Encodes an unsigned number."""
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def text(value: str | None) -> bytes:
    """Encodes a string that may be null."""
    return b"\0" if value is None else varint(len(value.encode()) + 1) + value.encode()


def array(items: Sequence[bytes]) -> bytes:
    """Encodes a list."""
    return varint(len(items) + 1) + b"".join(items)


class Answer(io.BytesIO):
    """The body of an answer."""

    def number(self, size: int) -> int:
        """Reads a signed number of a fixed size."""
        return int.from_bytes(self.read(size), signed=True)

    def count(self) -> int:
        """Reads the length of a list or a string; 0 for null."""
        value = shift = 0
        while (byte := self.read(1)[0]) > 127:
            value, shift = value | (byte & 127) << shift, shift + 7
        return max((value | byte << shift) - 1, 0)


class Connection:
    """A connection to a Kafka listener, which members may share."""

    def __init__(self, address: str) -> None:
        host, port = address.split(":")
        self.socket = socket.create_connection((host, int(port)), TIME_LIMIT_SECONDS)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.file = self.socket.makefile("rb")

    def ask(self, key: int, version: int, body: bytes) -> Answer:
        """Sends a request of a flexible version. Returns its answer after the throttle time."""
        frame = struct.pack(">hhihb", key, version, 0, -1, 0) + body + b"\0"
        self.socket.sendall(len(frame).to_bytes(4) + frame)
        return Answer(self.file.read(int.from_bytes(self.file.read(4)))[9:])


class Member:
    """A member that takes and releases partitions at once."""

    def __init__(self, connection: Connection, group: str, name: str, topics: Sequence[str], pattern: str | None = None) -> None:
        self.connection, self.group, self.name, self.topics, self.pattern = connection, group, name, topics, pattern
        self.epoch, self.is_settled = 0, False
        self.owned: dict[bytes, list[int]] = {}

    def beat(self) -> bool:
        """Sends a heartbeat, and returns whether the member is settled. One that was removed joins with the next."""
        head = text(self.group) + text(self.name) + struct.pack(">ih", self.epoch, 0)
        joins = (300_000).to_bytes(4) + array([text(name) for name in self.topics]) + text(self.pattern)
        settings = b"\xff\xff\xff\xff\0\0" if self.epoch else joins
        owned = [topic + array([one.to_bytes(4) for one in numbers]) + b"\0" for topic, numbers in self.owned.items()]
        # Like a client, a settled member repeats nothing.
        answer = self.connection.ask(HEARTBEAT, 1, head + settings + b"\0" + (b"\0" if self.is_settled else array(owned)))
        code, message = answer.number(2), answer.read(answer.count())
        self.is_settled = False
        if code in NO_COORDINATOR:
            return False
        assert code == 0 or code in NO_MEMBER, (code, message)
        answer.read(answer.count())
        self.epoch, interval_ms, self.owned = max(answer.number(4), 0), answer.number(4), {}
        for _ in range(answer.count() if answer.number(1) == 1 else 0):
            topic = answer.read(16)
            self.owned[topic] = [answer.number(4) for _ in range(answer.count())]
            answer.read(1)
        # The interval is whole seconds, except while the member's partitions move.
        self.is_settled = self.epoch > 0 and interval_ms % 1000 == 0
        return self.is_settled

    def leave(self) -> None:
        """Leaves the group. The next heartbeat joins it again under the same id."""
        self.epoch = -1
        self.beat()

    def commit(self, partition: int, offset: int, epoch: int | None = None) -> int:
        """Commits an offset of its first topic, by default in its current epoch. Returns the error code."""
        head = text(self.group) + (self.epoch if epoch is None else epoch).to_bytes(4) + text(self.name) + b"\0"
        topic = text(self.topics[0]) + array([struct.pack(">iqih", partition, offset, -1, 0)]) + b"\0"
        return int.from_bytes(self.connection.ask(COMMIT, 9, head + array([topic])).read()[-5:-3])


def settle(members: Sequence[Member], seconds: float = TIME_LIMIT_SECONDS) -> None:
    """Sends heartbeats until no partition moves."""
    end = time.monotonic() + seconds
    while sum(member.beat() for member in members) < len(members):
        assert time.monotonic() < end, "the group does not settle"
