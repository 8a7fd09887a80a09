"""A few requests of Kafka's protocol, for loads that must need no package and little CPU."""

import socket
import struct
import time
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from lib.nodes import TIME_LIMIT_SECONDS

Record = tuple[bytes | None, bytes | None]
PRODUCE, INIT_PRODUCER, ADD_PARTITIONS, END_TRANSACTION = 0, 22, 24, 26
TRANSACTIONAL = 16


class Producer(NamedTuple):
    """A transactional producer."""

    name: str
    id: int
    epoch: int


class Refused(Exception):
    """The node has answered with an error code."""


def crc_of_byte(crc: int) -> int:
    """Returns one row of the table of CRC-32C."""
    for _ in range(8):
        crc = (crc >> 1) ^ (0x82F63B78 * (crc & 1))
    return crc


CRC_TABLE = [crc_of_byte(byte) for byte in range(256)]


def varint(number: int) -> bytes:
    """Encodes a signed number of a record."""
    rest, encoded = (number << 1) ^ (number >> 63), bytearray()
    while rest > 127:
        encoded.append(rest & 127 | 128)
        rest >>= 7
    return bytes([*encoded, rest])


def string(text: str | None) -> bytes:
    """Encodes a string that may be missing."""
    return struct.pack(">h", -1) if text is None else struct.pack(">h", len(text.encode())) + text.encode()


def array(items: Iterable[bytes]) -> bytes:
    """Encodes a list of encoded items."""
    listed = list(items)
    return struct.pack(">i", len(listed)) + b"".join(listed)


def batch(records: Sequence[Record], producer: Producer | None = None) -> bytes:
    """Encodes keys and values as one batch. With a producer, it is the first batch of a transaction."""
    now_ms = int(time.time() * 1000)
    stamp = (producer.id, producer.epoch, 0) if producer else (-1, -1, -1)
    body = struct.pack(">hiqqqhii", TRANSACTIONAL if producer else 0, len(records) - 1, now_ms, now_ms, *stamp, len(records))
    for delta, fields in enumerate(records):
        content = b"".join(varint(-1) if field is None else varint(len(field)) + field for field in fields)
        record = b"\0\0" + varint(delta) + content + b"\0"
        body += varint(len(record)) + record
    crc = 0xFFFFFFFF
    for byte in body:
        crc = CRC_TABLE[(crc ^ byte) & 255] ^ (crc >> 8)
    return struct.pack(">qiibI", 0, len(body) + 9, -1, 2, crc ^ 0xFFFFFFFF) + body


def check(code: int) -> None:
    """Raises an error code."""
    if code:
        raise Refused(f"Kafka error {code}")


class Connection:
    """A connection to one node. It ends with `close`."""

    def __init__(self, address: str) -> None:
        host, _, port = address.rpartition(":")
        self.socket = socket.create_connection((host, int(port)), TIME_LIMIT_SECONDS)
        self.answers = self.socket.makefile("rb")

    def close(self) -> None:
        """Ends the connection."""
        self.answers.close()
        self.socket.close()

    def ask(self, request: int, version: int, body: bytes) -> bytes:
        """Sends a request, and returns the body of its answer."""
        frame = struct.pack(">hhi", request, version, 0) + string("load") + body
        self.socket.sendall(struct.pack(">i", len(frame)) + frame)
        head = self.answers.read(8)
        if len(head) < 8:
            raise ConnectionError("the node has closed the connection")
        return self.answers.read(struct.unpack(">ii", head)[0] - 4)

    def produce(self, topic: str, partitions: int, data: bytes, producer: Producer | None = None) -> None:
        """Appends one batch to each of the first partitions of a topic."""
        each = array(struct.pack(">ii", number, len(data)) + data for number in range(partitions))
        head = string(producer.name if producer else None) + struct.pack(">hi", -1, TIME_LIMIT_SECONDS * 1000)
        answer = self.ask(PRODUCE, 3, head + array([string(topic) + each]))
        for _, code, _, _ in struct.iter_unpack(">ihqq", answer[8 + len(string(topic)) : -4]):
            check(code)

    def transact(self, name: str, topic: str, partitions: int, records: Sequence[Record], commits: bool) -> None:
        """Starts a producer, appends records to the first partitions of a topic in a transaction, and ends that."""
        _, code, number, epoch = struct.unpack(">ihqh", self.ask(INIT_PRODUCER, 1, string(name) + struct.pack(">i", 60_000)))
        check(code)
        producer, head = Producer(name, number, epoch), string(name) + struct.pack(">qh", number, epoch)
        added = array([string(topic) + array(struct.pack(">i", number) for number in range(partitions))])
        check(struct.unpack(">h", self.ask(ADD_PARTITIONS, 1, head + added)[-2:])[0])
        self.produce(topic, partitions, batch(records, producer), producer)
        check(struct.unpack(">ih", self.ask(END_TRANSACTION, 1, head + struct.pack(">?", commits)))[1])
