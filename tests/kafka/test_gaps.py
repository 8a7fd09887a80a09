"""Each client reads across a gap in the offsets once, and waits at the end of a partition that has had no record since."""

import shutil
import struct

from nodes import run, until
from readers import NAMES, command, follow
from test_wire import exchange
from test_wire import request as framed


def write(node, partition, values):
    node.prkdb(f"produce t --partition {partition}", input="".join(f"{value}\n" for value in values))
    return values


def fetches_a_batch(node, version, partition, offset):
    """Returns whether a fetch of a version from 4 to 11 gets a batch."""

    def since(first, *fields):
        return struct.pack(*fields) * (version >= first)

    body = struct.pack(">iiiib", -1, 0, 0, 1 << 20, 0) + since(7, ">ii", 0, -1) + struct.pack(">ih1sii", 1, 1, b"t", 1, partition)
    body += since(9, ">i", -1) + struct.pack(">q", offset) + since(5, ">q", -1) + struct.pack(">i", 1 << 20)
    (answer,) = exchange(node, framed(1, version, 0, body + since(7, ">i", 0) + since(11, ">h", 0)))
    # The other fields have at most 67 bytes, and the smallest batch adds 61.
    return len(answer) > 100


def test_every_client_gets_each_record_once(node, request):
    """kafka-go took the batch that stands for a gap for a record, or repeated its partition without end."""
    node.create("t", 2)
    written = [value for partition in (0, 1) for value in write(node, partition, [f"{partition}-{n}" for n in range(20)])]
    node.prkdb("backup create b")
    node.kill(1)
    shutil.rmtree(node.nodes[1].dir)
    node.prkdb(f"backup restore b --node-id 1 --data-dir {node.nodes[1].dir}")
    node.start(1)
    written += write(node, 0, ["after-the-gap"])

    assert [version for version in range(4, 12) if fetches_a_batch(node, version, 0, 20)] == [*range(4, 12)]
    assert [version for version in range(4, 12) if fetches_a_batch(node, version, 1, 20)] == [11]

    kcat = ["kcat", "-b", node.bootstrap, "-C", "-t", "t", "-e", "-q"]
    assert sorted(run(*kcat).split()) == sorted(written)
    # This is Fetch version 4.
    assert sorted(run(*kcat, "-Xapi.version.request=false", "-Xbroker.version.fallback=0.11.0").split()) == sorted(written)

    readers = {name: follow(request, command(name, node.bootstrap, "t")) for name in NAMES}
    # Each round trip to partition 0 gives the clients time to fetch at the end of partition 1.
    for number, partition in enumerate([0, 0, 0, 1, 0]):
        written += write(node, partition, [f"new-{number}"])
        for name, values in readers.items():
            until(f"{name} has {written[-1]}", lambda values=values, written=written: len(values) >= len(written))
            assert sorted(values) == sorted(written), name
