"""Each client reads across a gap in the offsets once, and waits at the end of a partition that has had no record since."""

import shutil

from nodes import run, until
from readers import NAMES, command, follow


def write(node, partition, values):
    node.prkdb(f"produce t --partition {partition}", input="".join(f"{value}\n" for value in values))
    return values


def test_every_client_gets_each_record_once(node, request):
    """kafka-go took the batch that stands for a gap for a record, or repeated its partition without end."""
    node.create("t", 2)
    written = [value for partition in (0, 1) for value in write(node, partition, [f"{partition}-{n}" for n in range(20)])]
    node.prkdb("backup create b")
    node.kill(1)
    shutil.rmtree(node.nodes[1].dir)
    node.prkdb(f"backup restore b --offset-gap --node-id 1 --data-dir {node.nodes[1].dir}")
    node.start(1)
    written += write(node, 0, ["after-the-gap"])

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
