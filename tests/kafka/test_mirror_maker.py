"""MirrorMaker with the settings of the guide. Both clusters are nodes of PrkDB."""

import os
import re
import subprocess
from pathlib import Path

from nodes import PATIENCE, Cluster, until
from test_transactions import producer, write

GUIDE = (Path(__file__).parent / "../../docs/guide/move-from-kafka.md").read_text()
(SETTINGS,) = re.findall(r"```properties\n(.*?)```", GUIDE, re.S)


def test_both_directions_have_the_same_settings_for_their_reader():
    def of(cluster):
        return re.findall(rf"^{cluster}\.consumer\.(.*)", SETTINGS, re.M)

    assert of("kafka") == of("prkdb")


def test_aborted_records_are_not_copied(node, tmp_path, request):
    (tmp_path / "target").mkdir()
    target = Cluster(tmp_path / "target", 1, ())
    request.addfinalizer(target.stop)
    target.start(1)
    node.create("t")
    writer = producer(node)
    for value, end in ("aborted", writer.abort_transaction), ("committed", writer.commit_transaction):
        write(writer, value)
        end(PATIENCE)
    settings = SETTINGS.replace("node1:9092", node.bootstrap).replace("kafka1:9092", target.bootstrap)
    # Without this setting, the start scans every class for plugins.
    (tmp_path / "mm2.properties").write_text(f"{settings}plugin.discovery=service_load\n")
    java = ["java", "-cp", os.environ["MIRROR_JARS"], "org.apache.kafka.connect.mirror.MirrorMaker"]

    def copied():
        assert mirror.poll() is None
        return target.prkdb("consume t -n 1 -f %v", code=None).split()

    with subprocess.Popen([*java, "mm2.properties", "--clusters", "kafka"], cwd=tmp_path) as mirror:
        try:
            assert until("a record is copied", copied) == ["committed"]
        finally:
            mirror.kill()
