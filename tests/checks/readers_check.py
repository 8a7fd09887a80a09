#!/usr/bin/env python3
"""Checks that `serve --memory 256MiB` bounds a node with many readers, some of which stall.

200 Kafka consumers, 50 scans, 100 watches and 50 gRPC fetches start at once, while six shards compact a collection. Half of
the watches read existing keys, and half follow a load. Every reader that does not stall must get all records,
unless `max-connections` has refused its connection.
"""

import argparse
import asyncio
import contextlib
import resource
import struct
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Coroutine
from dataclasses import dataclass, field
from pathlib import Path
from socket import IPPROTO_TCP, SO_RCVBUF, SOL_SOCKET, TCP_MAXSEG, create_connection
from socket import socket as tcp_socket

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from lib import kafka_wire as wire
from lib.nodes import Node, expect, free_addresses, memory_mib, wait_until

PEAK_MIB_MAX = 320
SECONDS_MAX = 900
PARTITIONS = 6
KEYS = 5000
BATCHES = 600
BATCH = wire.batch([(None, b"x" * 300)] * 10)
# Every value contains this once, so that a reader can count its records without decoding them.
MARK = b"<value>"
VALUES = "".join(f"{number},{MARK.decode():.<1000}\n" for number in range(KEYS))
DATA, HEADERS, RESET, SETTINGS, PING, WINDOW_UPDATE = 0, 1, 3, 4, 6, 8
# Stalled streams share their connections with other streams.
GRPC_CONNECTIONS = 7
# Ethernet's segment size, and the receive buffer of Kafka's Java consumer. With the defaults of loopback, a thousand connections
# exceed `net.ipv4.tcp_mem`. The kernel then drops packets, and readers stall that are not meant to.
SEGMENT_BYTES, RECEIVE_BUFFER_BYTES = 1460, 64 << 10

Socket = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class LoopThread:
    """A separate event loop for the Kafka consumers, so that they cannot delay the replies to the node's gRPC keepalives."""

    def __init__(self) -> None:
        self.loop = asyncio.new_event_loop()
        threading.Thread(target=self.loop.run_forever, daemon=True).start()
        self.longest_pause = 0.0
        self.loop.call_soon_threadsafe(self.measure_pause, time.monotonic())

    def measure_pause(self, before: float) -> None:
        """Records how late the loop runs. The node treats a consumer as stalled after ten seconds without a read."""
        now = time.monotonic()
        self.longest_pause = max(self.longest_pause, now - before)
        self.loop.call_later(0.1, self.measure_pause, now)

    async def run[Result](self, work: Coroutine[object, object, Result]) -> Result:
        """Runs a coroutine on this loop, and returns its result."""
        return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(work, self.loop))


async def connect(address: str) -> Socket:
    """Opens a connection."""
    host, _, port = address.rpartition(":")
    return await asyncio.open_connection(host, port)


async def connect_kafka(address: str, stalls: bool = False) -> Socket:
    """Opens a connection with `ApiVersions`, as clients do. The node may have refused the connection."""
    host, _, port = address.rpartition(":")
    raw = tcp_socket()
    raw.setsockopt(IPPROTO_TCP, TCP_MAXSEG, SEGMENT_BYTES)
    raw.setsockopt(SOL_SOCKET, SO_RCVBUF, RECEIVE_BUFFER_BYTES)
    raw.connect((host, int(port)))
    # asyncio stops reading at this limit, even in the middle of a response.
    socket = await asyncio.open_connection(sock=raw, limit=RECEIVE_BUFFER_BYTES if stalls else 50 << 20)
    socket[1].write(struct.pack(">ihhih", 10, 18, 0, 0, -1))
    with contextlib.suppress(ConnectionError, asyncio.IncompleteReadError):
        await socket[0].readexactly(int.from_bytes(await socket[0].readexactly(4)))
    return socket


@dataclass
class Call:
    """The progress of one gRPC stream."""

    outcome: asyncio.Future[str] = field(default_factory=asyncio.Future)
    opened: asyncio.Event = field(default_factory=asyncio.Event)
    records: int = 0
    tail: bytes = b""


class Channel:
    """A minimal HTTP/2 client. Unlike a library, it does not read ahead for a stream that is meant to stall."""

    def __init__(self, socket: Socket) -> None:
        self.input, self.output = socket
        self.calls: dict[int, Call] = {}
        self.output.write(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
        self.send(SETTINGS, 0, 0, struct.pack(">HI", 5, 1 << 20))
        # With more data in flight, a busy machine reads the keepalive of the node too late.
        self.send(WINDOW_UPDATE, 0, 0, (1 << 19).to_bytes(4))
        self.receiver = asyncio.create_task(self.receive())

    def send(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        """Sends a frame."""
        self.output.write(len(payload).to_bytes(3) + struct.pack(">BBI", kind, flags, stream) + payload)

    async def read(self, method: str, request: bytes, stalls: bool) -> str:
        """Makes a call, and returns its outcome."""
        stream = 2 * len(self.calls) + 1
        call = self.calls[stream] = Call()
        headers = {":method": "POST", ":scheme": "http", ":authority": "localhost", ":path": f"/prkdb.v1.{method}"}
        literals = "".join(f"\0{len(name):c}{name}{len(value):c}{value}" for name, value in headers.items())
        self.send(HEADERS, 4, stream, literals.encode())
        self.send(DATA, 1, stream, len(request).to_bytes(5) + request)
        if stalls:
            return "stalled"
        self.send(WINDOW_UPDATE, 0, stream, (1 << 30).to_bytes(4))
        return await call.outcome

    async def receive(self) -> None:
        """Handles the frames of the node."""
        while True:
            length, kind, flags, stream = struct.unpack(">IBBI", b"\0" + await self.input.readexactly(9))
            payload = await self.input.readexactly(length)
            if kind in (SETTINGS, PING) and not flags:
                self.send(kind, 1, 0, payload if kind == PING else b"")
            if (call := self.calls.get(stream)) is None or call.outcome.done():
                continue
            call.opened.set()
            if kind == DATA and payload:
                self.send(WINDOW_UPDATE, 0, 0, length.to_bytes(4))
                data = call.tail + payload
                call.records += data.count(MARK)
                call.tail = data[1 - len(MARK) :]
            if call.records >= KEYS or kind == RESET or flags & 1:
                call.outcome.set_result("finished" if call.records == KEYS else "failed")


async def consume(socket: Socket, stalls: bool) -> str:
    """Reads a topic with the default sizes of Kafka clients, and returns the outcome."""
    batches = [0] * PARTITIONS
    try:
        while min(batches) < BATCHES:
            starts = wire.array(struct.pack(">iqi", number, 10 * count, 1 << 20) for number, count in enumerate(batches))
            request = struct.pack(">hhihiiiib", 1, 4, 0, -1, -1, 500, 1, 50 << 20, 0) + wire.array(
                [wire.string("events") + starts]
            )
            # Several responses fill the buffers of the socket, even if they have shrunk.
            socket[1].write((len(request).to_bytes(4) + request) * (30 if stalls else 1))
            if stalls:
                return "stalled"
            response = await socket[0].readexactly(int.from_bytes(await socket[0].readexactly(4)))
            position = 16 + len(wire.string("events"))
            while position < len(response):
                number, code, size = struct.unpack_from(">ih20xi", response, position)
                wire.check(code)
                batches[number] += size // len(BATCH)
                position += 30 + size
    except ConnectionError, asyncio.IncompleteReadError:
        return "failed" if any(batches) else "refused"
    return "finished"


def prkdb(node: Node, line: str, stdin: str = "") -> str:
    """Runs a command, which must succeed, and returns its output."""
    command = [node.binary, "-s", node.server, "--timeout=5m", "--connect-timeout=5m", *line.split()]
    done = subprocess.run(command, input=stdin, text=True, capture_output=True, env={"HOME": str(node.home)}, check=False)
    expect(done.returncode == 0, f"{line}: {done.stderr}")
    return done.stdout


def is_compacted(node: Node) -> bool:
    """Returns whether compaction has removed the first record of every partition."""
    line = "consume prices -n 1 --columns offset --no-headers --partition"
    return all(int(prkdb(node, f"{line} {number}")) > 0 for number in range(PARTITIONS))


def fill(node: Node, kafka: str) -> None:
    """Writes the records."""
    for collection in "keys", "live", "events --no-index", "prices --no-index":
        prkdb(node, f"collection create {collection} --partitions {PARTITIONS}")
    prkdb(node, "produce keys --format delimited --compression none", VALUES)
    prkdb(
        node, "produce prices --format delimited --compression none", "".join(f"{number:x},v\n" for number in range(400_000)) * 3
    )
    producer = wire.Connection(kafka)
    for _ in range(BATCHES):
        producer.produce("events", PARTITIONS, BATCH)
    producer.close()
    prkdb(node, "snapshot create")


async def load(node: Node, channels: list[Channel], reserved: list[Socket]) -> str:
    """Writes the records for the watches after all streams are open. `reserved` has kept connection slots for that."""
    for channel in channels:
        for call in channel.calls.values():
            await call.opened.wait()
    for _, output in reserved:
        output.write_eof()
    for responses, output in reserved:
        # A slot is free only when the node has closed its side.
        await responses.read()
        output.close()
    await asyncio.to_thread(prkdb, node, "produce live --format delimited --compression none", VALUES)
    return "finished"


async def check_frozen_clients(node: Node) -> None:
    """Clients that do not read their sockets fill the memory for pages. A scan must still finish."""
    prkdb(node, "collection create large --no-index --partitions 1")
    prkdb(node, "produce large --compression none --batch-bytes 7MiB --linger 1m", VALUES * 3)
    frozen = [Channel(await connect(node.server)) for _ in range(12)]
    for channel in frozen:
        channel.receiver.cancel()
        await channel.read("Stream/Fetch", b"\x0a\x05large\x12\x04\x12\x02\x08\x00\x30\x01", True)
        for stream in 0, 1:
            channel.send(WINDOW_UPDATE, 0, stream, (1 << 30).to_bytes(4))
    rejections = 'prkdb_limit_rejections_total{limit="read-stream-bytes"}'
    before = node.metric(rejections)
    wait_until("a frozen client is cancelled", lambda: node.metric(rejections) > before)
    expect(prkdb(node, "scan -c keys").count(MARK.decode()) == KEYS, "a scan has lost keys")


def check_slow_consumer(node: Node, kafka: str) -> None:
    """A Kafka consumer reads too slowly for its socket to become writable. The node must close only the stalled ones."""
    starts = wire.array([wire.string("large") + wire.array([struct.pack(">iqi", 0, 0, 50 << 20)])])
    request = struct.pack(">hhihiiiib", 1, 4, 0, -1, -1, 500, 1, 50 << 20, 0) + starts
    host, _, port = kafka.rpartition(":")
    with contextlib.ExitStack() as stack:
        sockets = [stack.enter_context(create_connection((host, int(port)), SECONDS_MAX)) for _ in range(41)]
        sockets[0].sendall(len(request).to_bytes(4) + request)
        response = sockets[0].makefile("rb")
        left = int.from_bytes(response.read(4))
        closed = node.log.read_text().count("closing a connection")
        for stalled in sockets[1:]:
            stalled.sendall(len(request).to_bytes(4) + request)

        def read_a_little() -> bool:
            nonlocal left
            left -= len(response.read(min(left, 16 << 10)))
            return node.log.read_text().count("closing a connection") > closed + 1

        wait_until("stalled consumers are closed", read_a_little)
        expect(len(response.read(left)) == left, "a slow consumer was closed")


def print_outcomes(node: Node, readers: list[tuple[str, asyncio.Task[str]]], longest_pause: float, peak: float) -> None:
    """Prints the state of each kind of reader, the limits that were reached, and the measurements."""
    outcomes = Counter((kind, task.result() if task.done() else "still reading") for kind, task in readers)
    for (kind, outcome), count in sorted(outcomes.items()):
        print(f"{kind}: {count} {outcome}")
    print(*(line for line in node.metrics().splitlines() if line.startswith("prkdb_limit") and not line.endswith(" 0")), sep="\n")
    print(f"longest pause of the Kafka consumers: {longest_pause:.1f} s")
    print(f"peak anonymous memory: {peak:.0f} MiB")


async def check(node: Node, kafka: str, times: int, stall_every: int) -> None:
    """Runs the readers and the compaction."""
    name = b"\x0a\x04keys"
    starts = b"".join(bytes([0x12, 6, 8, number, 0x12, 2, 8, 0]) for number in range(PARTITIONS))
    requests = {"Kv/Scan": name, "Watch/Watch": name + b"\x18\x01", "Stream/Fetch": name + starts + b"\x30\x01"}
    channels = [Channel(await connect(node.server)) for _ in range(GRPC_CONNECTIONS)]
    prkdb(node, "collection alter prices --cleanup compact")
    reserved = [await connect_kafka(kafka) for _ in range(20)]
    consumers = LoopThread()
    sockets = [await consumers.run(connect_kafka(kafka, number % stall_every == 0)) for number in range(200 * times)]
    readers = [("Kafka", consumers.run(consume(socket, number % stall_every == 0))) for number, socket in enumerate(sockets)]
    # These fetches stall in their last page, and together need more than all memory for pages.
    readers += [("Stream/Fetch", channels[0].read("Stream/Fetch", name + starts + b"\x28\x01", True)) for _ in range(100)]
    for number in range(50 * times):
        channel = channels[number % len(channels)]
        readers += [(method, channel.read(method, request, number % stall_every == 0)) for method, request in requests.items()]
        readers.append(("Watch/Watch", channel.read("Watch/Watch", b"\x0a\x04live", number % stall_every == 0)))
    tasks = [(kind, asyncio.create_task(reader)) for kind, reader in readers]
    reading = asyncio.gather(*(task for _, task in tasks), load(node, channels, reserved))
    deadline = time.monotonic() + SECONDS_MAX
    peak = 0.0
    while not (reading.done() and await asyncio.to_thread(is_compacted, node)):
        if time.monotonic() >= deadline:
            print_outcomes(node, tasks, consumers.longest_pause, peak)
            raise SystemExit(f"FAILED: the {'compaction' if reading.done() else 'readers'} did not finish in {SECONDS_MAX} s")
        if any(channel.receiver.done() for channel in channels):
            raise node.failure("has closed a gRPC connection")
        for _ in range(50):
            peak = max(peak, memory_mib(node.process.pid, "RssAnon"))
            await asyncio.sleep(0.01)
    outcomes = reading.result()[:-1]
    print_outcomes(node, tasks, consumers.longest_pause, peak)
    expect("failed" not in outcomes, "a reader that did not stall has failed")
    refusals = node.metric('prkdb_limit_rejections_total{limit="max-connections"}')
    expect(outcomes.count("refused") <= refusals, "a reader was refused without the name of a limit")
    expect(peak <= PEAK_MIB_MAX, f"the peak exceeds {PEAK_MIB_MAX} MiB")


def main() -> None:
    """Runs the check."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("--times", type=int, default=1, help="multiplies the number of readers")
    parser.add_argument("--stall-every", type=int, default=10, help="one of this many readers stalls")
    options = parser.parse_args()
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    (kafka,) = free_addresses(1)
    settings = "--memory=256MiB", "--shards=6", "--segment-bytes=1MiB", f"--kafka={kafka}"
    with tempfile.TemporaryDirectory() as home, Node(options.binary, home, *settings) as node:
        fill(node, kafka)
        asyncio.run(check(node, kafka, options.times, options.stall_every))
        asyncio.run(check_frozen_clients(node))
        check_slow_consumer(node, kafka)


if __name__ == "__main__":
    main()
