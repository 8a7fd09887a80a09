"""Kafka Streams and Kafka Connect, while their topics are cleaned, dropped or restored and their nodes are killed."""

import contextlib
import json
import os
import subprocess
import urllib.request

import pytest
from nodes import PATIENCE, Cluster, free_addresses, run, until
from readers import CLIENTS
from test_upkeep import erase, kill_leader, numbered, recreate, restart, restore, stored, table, values, write

CHANGELOG, REPARTITION = "app-store-changelog", "app-words-repartition"


@pytest.fixture(scope="module")
def classes(tmp_path_factory):
    folder = tmp_path_factory.mktemp("classes")
    run("javac", "-J-XX:TieredStopAtLevel=1", "-proc:none", "-d", folder, CLIENTS / "Counts.java")
    return f"{folder}:{os.environ['CLASSPATH']}"


class Counts:
    """The application of Counts.java, and the counts that follow from its acknowledged input."""

    def __init__(self, cluster, classes):
        self.cluster, self.classes, self.expected, self.rounds = cluster, classes, {}, 0
        cluster.create("words")
        cluster.create("counts")

    @contextlib.contextmanager
    def running(self, state):
        command = ["java", "-cp", self.classes, "Counts", self.cluster.bootstrap, self.cluster.home / state]
        with subprocess.Popen(command, stdin=subprocess.PIPE) as self.process:
            try:
                yield
                self.process.stdin.close()
                assert self.process.wait(PATIENCE) == 0
            finally:
                self.process.kill()

    def send(self, words):
        write(self.cluster, [(None, word) for word in words.split()], "words")
        for word in words.split():
            if word.startswith("-"):
                del self.expected[word[1:]]
            else:
                self.expected[word] = str(int(self.expected.get(word, 0)) + 1)

    def check(self, words):
        """Sends the words and then a new word, and compares all counts when the new word has been counted."""
        self.rounds += 1
        last = f"round{self.rounds}"
        self.send(f"{words} {last}")
        until(f"{last} is counted", lambda: self.process.poll() is not None or last in table(self.cluster, "counts"))
        assert table(self.cluster, "counts") == self.expected

    def await_purge(self):
        """The application purges only when it commits, so it needs more input."""
        first = stored(self.cluster, REPARTITION)[-1:]
        until("the purge", lambda: self.check("a") or not set(first) & set(stored(self.cluster, REPARTITION)))


def test_streams_restores_a_cleaned_changelog_and_survives_a_killed_node(node, classes):
    counts = Counts(node, classes)
    with counts.running("first"):
        counts.check("a a b c")
        node.prkdb("clean --removable")
        counts.send("a b")
        restart(node)
        counts.check("c -b")
        counts.await_purge()
        counts.send("-a")
        until("the deletion is processed", lambda: table(node, "counts") == counts.expected)
    # The changelog now ends with a removed tombstone.
    erase(node, CHANGELOG)
    with counts.running("second"):
        counts.check("a b c")


@pytest.mark.parametrize("state", ["new", "kept"])
def test_streams_counts_each_word_once_after_a_restore(node, classes, state):
    """The changelog offset of a kept state directory lies in the gap, so Streams must discard its counts."""
    counts = Counts(node, classes)
    with counts.running("kept"):
        counts.check("a a b")
        node.prkdb("backup create b")
        at_backup = dict(counts.expected)
        counts.check("a c")
    restore(node)
    counts.expected = at_backup
    with counts.running(state):
        counts.check("a b c")
        counts.await_purge()


@pytest.mark.parametrize("tool", ["kafka", "prkdb"])
def test_streams_counts_its_input_again_after_a_reset(node, classes, tool):
    node.prkdb("backup create b")
    restore(node)
    counts = Counts(node, classes)
    with counts.running("first"):
        counts.check("a a b -b")
    node.prkdb("consumer wait app --state empty")
    if tool == "kafka":
        options = ["--bootstrap-server", node.bootstrap, "--application-id", "app", "--input-topics", "words"]
        run("java", "org.apache.kafka.tools.StreamsResetter", *options)
    else:
        node.prkdb("reset-offset app --topic words --to-earliest")
        for topic in CHANGELOG, REPARTITION:
            node.prkdb(f"collection drop {topic} --confirm {topic}")
    node.prkdb("collection drop counts --confirm counts")
    node.create("counts")
    with counts.running("second"):
        counts.check("a b")
        counts.await_purge()


def test_streams_counts_each_word_once_while_leaders_are_killed_between_sweeps(start, classes):
    cluster = start(3, "--clean-every=2s")
    counts = Counts(cluster, classes)
    with counts.running("first"):
        counts.check("a b c")
        for _ in range(2):
            counts.send("a a b -b")
            leader = kill_leader(cluster)
            counts.check("b c")
            cluster.start(leader)
    kill_leader(cluster)
    with counts.running("second"):
        counts.check("a b c")


class Connect:
    """A distributed worker on `target`, whose connector of MirrorMaker copies the topic `t` of `source` exactly once."""

    def __init__(self, source, target):
        self.source, self.target = source, target
        (self.address,) = free_addresses(1)
        converter = "org.apache.kafka.connect.converters.ByteArrayConverter"
        settings = {
            "bootstrap.servers": target.bootstrap,
            "group.id": "connect",
            "listeners": f"http://{self.address}",
            "key.converter": converter,
            "value.converter": converter,
            "plugin.discovery": "service_load",
            "exactly.once.source.support": "enabled",
            "scheduled.rebalance.max.delay.ms": 0,
        }
        for store in "config", "offset", "status":
            settings |= {f"{store}.storage.topic": store, f"{store}.storage.replication.factor": 1}
            settings |= {f"{store}.storage.delete.retention.ms": 0}
        settings |= {"offset.storage.partitions": 2, "status.storage.partitions": 2}
        (target.home / "worker.properties").write_text("".join(f"{name}={value}\n" for name, value in settings.items()))

    def call(self, method, path, body=None):
        """Returns the response in a list, or an empty list while the worker starts or rebalances."""
        assert self.process.poll() is None
        data = body and json.dumps(body).encode()
        request = urllib.request.Request(
            f"http://{self.address}/{path}", data, {"Content-Type": "application/json"}, method=method
        )
        try:
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=PATIENCE) as response:
                return [json.loads(response.read() or "null")]
        except OSError:
            return []

    def insist(self, *request):
        return until(request, lambda: self.call(*request))[0]

    @contextlib.contextmanager
    def running(self):
        java = ["java", "-cp", os.environ["MIRROR_JARS"], "org.apache.kafka.connect.cli.ConnectDistributed"]
        with subprocess.Popen([*java, "worker.properties"], cwd=self.target.home) as self.process:
            try:
                self.insist("GET", "health")
                yield
                self.process.terminate()
                self.process.wait(PATIENCE)
            finally:
                self.process.kill()

    def add(self, name, topics):
        settings = {
            "connector.class": "org.apache.kafka.connect.mirror.MirrorSourceConnector",
            "source.cluster.alias": "source",
            "source.cluster.bootstrap.servers": self.source.bootstrap,
            "target.cluster.bootstrap.servers": self.target.bootstrap,
            "source.consumer.isolation.level": "read_committed",
            "topics": topics,
            "replication.factor": "1",
            "offset-syncs.topic.replication.factor": "1",
            "sync.topic.acls.enabled": "false",
        }
        self.insist("PUT", f"connectors/{name}/config", settings)

    def expect(self, written):
        def copied():
            return self.target.prkdb("consume source.t --exit-at-end -f %v\\n", code=None).split()

        until("the last record is copied", lambda: written[-1][2] in copied())
        assert values(stored(self.target, "source.t")) == values(written)


def test_connect_copies_each_record_once_across_cleaning_restores_and_a_reused_name(node, tmp_path, request):
    (tmp_path / "source").mkdir()
    source = Cluster(tmp_path / "source", 1, ())
    request.addfinalizer(source.stop)
    source.start(1)
    source.create("t")
    connect, written = Connect(source, node), []

    def step(name):
        written.extend(write(source, numbered(name, 5)))
        connect.expect(written)

    with connect.running():
        connect.add("copy", "t")
        step("first")
        connect.add("deleted", "none")
        connect.insist("DELETE", "connectors/deleted")
        erase(node, "config")
        restart(node)
        step("after-a-kill")
        node.prkdb("backup create b")
        step("after-the-backup")
    restore(node)
    source.prkdb("backup create b")
    restore(source)
    with connect.running():
        assert connect.insist("GET", "connectors") == ["copy"]
        step("after-the-restores")
    recreate(source)
    node.prkdb("clean config offset status")
    written.extend(write(source, numbered("reused", 30)))
    with connect.running():
        step("last")
