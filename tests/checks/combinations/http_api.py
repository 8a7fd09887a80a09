"""HTTP scans and appends behave as those of gRPC, although they run without a socket and the API reuses its append streams."""

import contextlib
import http.client
import json
import ssl
import threading
import uuid
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from lib.nodes import TIME_LIMIT_SECONDS, Node, expect, wait_until

from .groups import Group
from .table import COMPACT, RANGES, Row, Table, rows, same

# A node that waits for an idle stream at its shutdown exceeds the time limit of a check.
PATIENT = "--shutdown-timeout 10m"
situation = Group("http", f"--shards 2 {PATIENT}")
secured = Group("secured_http", PATIENT, has_key=True)
replicated = Group("replicated_http", f"--shards 3 {PATIENT}", nodes=3, has_key=True)
GROUPS = situation, secured, replicated

NDJSON = "application/x-ndjson"
KEYS = "abcmnoxyz"


class Api:
    """An HTTP client of one node, with a record of its appends. On a secured cluster, it is a new user."""

    def __init__(self, table: Table, node: Node | None = None, role: str = "writer:{}*") -> None:
        self.table, self.node, self.user = table, node or table.cluster.nodes[0], uuid.uuid4().hex
        self.acknowledged: dict[str, tuple[int, int]] = {}
        self.uncertain: set[str] = set()
        self.token: Row = {}
        if table.cluster.has_key:
            self.token = json.loads(table.run(f"user create {self.user} --role {role} -o json"))

    def send(self, path: str, body: str | None = None, accept: str = "*/*") -> http.client.HTTPConnection:
        """Sends a request, and returns its connection. A request with a body is a POST."""
        headers = {"Accept": accept, "Content-Type": NDJSON}
        connection = http.client.HTTPConnection(self.node.http, timeout=TIME_LIMIT_SECONDS)
        if self.token:
            tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
            connection = http.client.HTTPSConnection(self.node.http, timeout=TIME_LIMIT_SECONDS, context=tls)
            headers["Authorization"] = f"Bearer {self.token['token']}"
        connection.request("GET" if body is None else "POST", f"/v1/collections/{self.table.name}/{path}", body, headers)
        return connection

    def call(self, path: str, body: str | None = None, accept: str = "*/*") -> tuple[int, str]:
        """Returns the status and the body of a response. The status is 0 if the connection has failed."""
        try:
            with contextlib.closing(self.send(path, body, accept)) as connection:
                response = connection.getresponse()
                return response.status, response.read().decode()
        except (OSError, http.client.HTTPException) as error:
            return 0, repr(error)

    def get(self, query: str) -> Row:
        """Returns a page or a count of keys."""
        status, text = self.call(f"keys?{query}")
        expect(status == 200, f"{status}: {text}")
        return dict(json.loads(text))

    def scan(self, query: str = "") -> list[Row]:
        """Returns the rows of all pages."""
        page = self.get(query)
        found = list(page["items"])
        while page.get("next"):
            page = self.get(f"{query}&after={page['next']}")
            found += page["items"]
        return found

    def attempt(self, keys: Sequence[str] = KEYS, padding: int = 0) -> tuple[int, str]:
        """Appends a unique value for each key, and records the outcome."""
        records = [{"key": key, "value": uuid.uuid4().hex + "x" * padding} for key in keys]
        status, text = self.call("records", "\n".join(map(json.dumps, records)))
        if status == 200:
            for record, item in zip(records, json.loads(text)["items"], strict=True):
                self.acknowledged[record["value"]] = item["partition"], item["offset"]
        elif status == 0 or json.loads(text)["error"]["outcome"] == "unknown":
            self.uncertain.update(it["value"] for it in records)
        return status, text

    def append(self, keys: Sequence[str] = KEYS, padding: int = 0, status: int = 200) -> str:
        """Appends records, and checks the status."""
        found, text = self.attempt(keys, padding)
        expect(found == status, f"status {found} instead of {status}: {text[:500]}")
        return text

    def check(self, *others: Api) -> None:
        """Checks that each acknowledged record is stored once at its offset, and that no refused record is stored."""
        log = self.table.log()
        same([value[:32] for value, count in Counter(it["value"] for it in log).items() if count > 1], [])
        uncertain = self.uncertain.union(*(it.uncertain for it in others))
        stored = {it["value"]: (it["partition"], it["offset"]) for it in log if it["value"] not in uncertain}
        wanted = {value: place for it in (self, *others) for value, place in it.acknowledged.items()}
        same([(value[:32], place) for value, place in stored.items() ^ wanted.items()], [])

    def check_scan(self, query: str = "", options: str = "") -> None:
        """Compares the pages with the output of `scan`."""
        wanted = rows(self.table.run(f"scan -c {{}} {options} -o ndjson"))
        found = self.scan(query)
        same([it["key"] for it in found], [it["key"] for it in wanted])
        for field in "value", "version", "partition":
            expect([it.get(field) for it in found] == [it.get(field) for it in wanted], f"the field {field} differs")

    def progress(self) -> None:
        """Waits until more appends are acknowledged."""
        count = len(self.acknowledged)
        wait_until("appends succeed", lambda: len(self.acknowledged) > count + 50)

    @contextlib.contextmanager
    def busy(self, threads: int = 3) -> Iterator[None]:
        """Appends continuously during a `with` block."""
        done = threading.Event()

        def write() -> None:
            while not done.wait(0.02):
                self.attempt()

        with ThreadPoolExecutor(threads) as pool:
            writers = [pool.submit(write) for _ in range(threads)]
            try:
                self.progress()
                yield
            finally:
                done.set()
            for writer in writers:
                writer.result()

    def denials(self) -> list[Row]:
        """Returns the complete entries of the audit log for this user. The first entry creates the file."""
        path = self.node.dir / "audit.log"
        text = path.read_text().rpartition("\n")[0] if path.exists() else ""
        return [it for it in rows(text) if it["user"] == self.user]

    def metric(self, name: str, labels: str) -> float:
        """Returns the value of one series."""
        lines = (it.split("\t") for it in self.table.run(f"-s {self.node.server} metrics").splitlines())
        return sum(float(it[2]) for it in lines if it[:2] == [name, labels])


def started(table: Table, options: str = "", node: Node | None = None) -> Api:
    """Creates the collection, and returns a client whose first append has left an idle stream."""
    table.run(f"collection create {{}} {options}")
    api = Api(table, node)
    api.append()
    return api


def numbered(count: int) -> list[str]:
    """Returns keys in their order."""
    return [f"k{number:05}" for number in range(count)]


def document(table: Table, line: str) -> Any:  # noqa: ANN401
    """Returns the JSON output of a command."""
    return json.loads(table.run(f"{line} -o json"))


@situation
def pages_have_the_rows_of_a_scan(table: Table) -> None:
    """The limits are below, at and above the number of keys."""
    api = started(table)
    for limit in 1, 3, 8, 9, 10:
        api.check_scan(f"limit={limit}")
    api.check_scan("limit=2&reverse=true", "--reverse")


@situation
def pages_respect_a_prefix_and_bounds(table: Table) -> None:
    """The count has the same range."""
    api = started(table)
    api.append(numbered(300))
    api.check_scan("prefix=k001&limit=33", "k001")
    api.check_scan("from=k00290&to=n&limit=4", "--from k00290 --to n")
    same([api.get(f"count=true&{it}")["count"] for it in ("", "prefix=k001", "from=x", "prefix=q")], [309, 100, 3, 0])


@situation
def long_list_has_each_key_once(table: Table) -> None:
    """Several threads read a page of this size."""
    api = started(table)
    api.append(numbered(3500), 200)
    api.check_scan("limit=1000")
    api.check_scan("keys_only=true&limit=1000", "--keys-only")
    same([it["key"] for it in rows(api.call("keys", accept=NDJSON)[1])], sorted([*KEYS, *numbered(3500)]))


@situation
def large_values_span_pages(table: Table) -> None:
    """Together, they exceed the size of a response."""
    api = started(table)
    for key in numbered(14):
        api.append([key], 900_000)
    expect(api.get("limit=1000").get("next"), "one page has all values")
    api.check_scan("limit=1000")
    api.check_scan("limit=1000&reverse=true", "--reverse")


@situation
def list_omits_expired_and_deleted_keys(table: Table) -> None:
    """The count omits them too."""
    api = started(table)
    table.run("put -c {} brief value --ttl 1s")
    table.run("put -c {} lasting value --ttl 1h")
    table.delete("an")
    wait_until("the key has expired", lambda: table.attempt("get -c {} brief").returncode)
    api.check_scan("limit=2")
    same(api.get("count=true")["count"], 8)
    same([it["key"] for it in api.scan() if it["ttl_ms"]], ["lasting"])


@situation
def list_reads_compressed_batches(table: Table) -> None:
    """Each format has keys of its own."""
    api = started(table)
    for name in "lz4", "zstd":
        lines = "".join(json.dumps({"key": name + key, "value": key * 50}) + "\n" for key in numbered(400))
        table.cluster.run(f"produce {table.name} --format jsonl --compression {name}", lines)
    api.check_scan("limit=170")
    same(api.get("count=true")["count"], 809)


@situation
def list_of_an_empty_missing_or_unindexed_collection_is_not_an_internal_error(table: Table) -> None:
    """The name refers to each kind in turn."""
    api = Api(table)
    same(api.call("keys")[0], 404)
    table.run("collection create {}")
    same((api.scan(), api.get("count=true")["count"]), ([], 0))
    table.run("collection drop {} --confirm {}")
    table.run("collection create {} --no-index")
    api.append()
    same([api.call(it)[0] for it in ("keys", "keys?count=true")], [400, 400])


@situation
def paging_continues_after_a_split_and_compaction(table: Table) -> None:
    """Both happen between two pages."""
    api = started(table, f"{RANGES} {COMPACT}")
    api.append()
    page = api.get("limit=2")
    table.split(0, "n")
    table.sweep()
    same("".join(it["key"] for it in page["items"] + api.get(f"after={page['next']}")["items"]), KEYS)


@situation
def abandoned_lists_do_not_block_clean_or_a_shutdown(table: Table) -> None:
    """Each client disconnects in the middle of the response."""
    api = started(table, COMPACT)
    for key in numbered(12):
        api.append([key], 900_000)
    for _ in range(10):
        with contextlib.closing(api.send("keys", accept=NDJSON)) as connection, connection.getresponse() as response:
            response.read(100)
    table.delete("a")
    table.run("clean {}")
    api.check_scan("keys_only=true", "--keys-only")
    api.node.stop()
    api.node.start().ready()


@situation
def append_fails_after_a_drop_and_reaches_the_new_collection(table: Table) -> None:
    """The new collection has another number of partitions."""
    api = started(table)
    table.run("collection drop {} --confirm {}")
    api.append(status=404)
    table.run("collection create {} --partitions 5")
    api.acknowledged.clear()
    api.append()
    api.check()


@situation
def append_reaches_a_collection_that_was_created_again(table: Table) -> None:
    """No request notices the drop."""
    api = started(table)
    table.run("collection drop {} --confirm {}")
    table.run("collection create {} --partitions 1")
    api.acknowledged.clear()
    api.append()
    api.check()
    api.check_scan()


@situation
def append_follows_the_name_after_a_rename(table: Table) -> None:
    """The old name fails, and works again after the rename is taken back."""
    api, name = started(table), table.name
    table.run("collection rename {} {}-new --yes")
    api.append(status=404)
    table.name += "-new"
    api.append()
    table.run(f"collection rename {{}} {name} --yes")
    table.name = name
    api.append()
    api.check()


@situation
def append_does_not_reach_a_renamed_collection_whose_name_is_reused(table: Table) -> None:
    """The idle stream still belongs to the renamed collection."""
    api = started(table)
    table.run("collection rename {} {}-old --yes")
    table.run("collection create {}")
    api.acknowledged.clear()
    api.append()
    api.check()
    same(len(table.at(table.cluster, f"{table.name}-old").log()), len(KEYS))


@situation
def append_follows_splits_between_requests(table: Table) -> None:
    """Each key has its newest value."""
    api = started(table, RANGES)
    for partition, key in enumerate("mx"):
        table.split(partition, key)
        api.append()
    api.check()
    same(table.scan(), dict(zip(KEYS, list(api.acknowledged)[-len(KEYS) :], strict=True)))


@situation
def appends_are_stored_once_during_a_split(table: Table) -> None:
    """Each request has keys on both sides of the split."""
    api = started(table, RANGES)
    with api.busy():
        table.split(0, "n")
        api.progress()
    api.check()


@situation
def appends_are_stored_once_during_a_move(table: Table) -> None:
    """The partition moves to each shard."""
    api = started(table, "--partitions 1 --movable")
    with api.busy():
        for shard in 1, 2, 1:
            table.run(f"partition move {{}}:0 --to-shard {shard} --wait")
            api.progress()
    api.check()


@situation
def append_uses_added_partitions(table: Table) -> None:
    """The idle stream was opened for one partition."""
    api = started(table, "--no-index --partitions 1")
    table.alter("--partitions 4")
    api.append(numbered(60))
    api.check()
    same({partition for partition, _ in api.acknowledged.values()}, {0, 1, 2, 3})


@situation
def append_succeeds_after_a_refused_append(table: Table) -> None:
    """The refused value is too large."""
    api = started(table)
    api.append("a", 5_000_000, status=413)
    api.append()
    api.check()


@situation
def concurrent_appends_get_their_own_offsets(table: Table) -> None:
    """The requests exchange their streams through the pool."""
    api = started(table)
    with ThreadPoolExecutor(32) as pool:
        list(pool.map(lambda _: api.append(), range(300)))
    api.check()


@situation
def disconnected_append_does_not_disturb_the_next(table: Table) -> None:
    """The next request must not get the acknowledgement of the abandoned batch, which is stored whole or not at all."""
    api = started(table, "--partitions 1")
    batches = [[uuid.uuid4().hex for _ in KEYS] for _ in range(60)]
    for number, values in enumerate(batches):
        api.uncertain.update(values)
        connection = api.send("records", "\n".join(json.dumps({"key": "a", "value": it}) for it in values))
        threading.Event().wait(number / 20_000)
        connection.close()
        api.append()
    api.check()
    stored = {it["value"] for it in table.log()}
    expect(all(len(stored.intersection(it)) in (0, len(KEYS)) for it in batches), "a batch is stored in part")


@situation
def metrics_count_each_scan_and_append_once(table: Table) -> None:
    """All records of a request are in one batch."""
    api = started(table, "--partitions 1")

    def counts() -> list[float]:
        return [api.metric("prkdb_rpc_requests_total", f'method="{it}",code="ok"') for it in ("Stream/Produce", "Kv/Scan")]

    before = counts()
    for _ in range(5):
        api.append()
        api.get("limit=2")
        api.get("count=true")
    same([now - then for now, then in zip(counts(), before, strict=True)], [5, 10])


@situation
def node_stops_with_idle_streams(table: Table) -> None:
    """Concurrent requests have left several streams."""
    api = started(table)
    with api.busy(8):
        pass
    api.node.stop()
    api.node.start().ready()
    api.append()
    api.check()


@situation
def node_stops_during_appends(table: Table) -> None:
    """Every acknowledged record is stored after the restart."""
    api = started(table)
    with api.busy(6):
        for _ in range(2):
            api.node.stop()
            api.node.start().ready()
            api.progress()
    api.check()


@situation
def acknowledged_appends_survive_a_crash(table: Table) -> None:
    """The node is killed during appends."""
    api = started(table)
    with api.busy():
        table.crash()
        api.progress()
    api.check()


@secured
def revoked_role_stops_the_next_append(table: Table) -> None:
    """The refusal is audited, and a new grant ends it."""
    api = started(table)
    table.run(f"user revoke {api.user} writer:{{}}*")
    api.append(status=403)
    wait_until("the denial is audited", api.denials)
    same([it["count"] for it in api.denials()], [1])
    table.run(f"user grant {api.user} writer:{{}}")
    api.append()
    api.check()


@secured
def revoked_token_stops_the_next_request(table: Table) -> None:
    """Another token of the user works."""
    api = started(table)
    table.run(f"token revoke {api.token['id']}")
    api.append(status=401)
    same(api.call("keys")[0], 401)
    api.token = document(table, f"token create --user {api.user}")
    api.append()
    api.check()


@secured
def expired_token_does_not_affect_another_token(table: Table) -> None:
    """The stream was opened with the token that expires."""
    table.run("collection create {}")
    api = Api(table)
    lasting, api.token = api.token, document(table, f"token create --user {api.user} --expires 3s")
    wait_until("the token has expired", lambda: api.attempt()[0] == 401)
    api.token = lasting
    api.append()
    api.check()


@secured
def new_user_does_not_inherit_the_stream_of_a_dropped_user(table: Table) -> None:
    """Both users have the same name."""
    api = started(table)
    table.run(f"user drop {api.user} --yes")
    api.append(status=401)
    api.token = document(table, f"user create {api.user} --role reader:{{}}")
    api.append(status=403)
    api.check_scan()
    api.check()


@secured
def reader_does_not_get_the_stream_of_a_writer(table: Table) -> None:
    """Both users call the same node from the same address."""
    api, reader = started(table), Api(table, role="reader:{}")
    reader.append(status=403)
    reader.check_scan()
    api.append()
    api.check()


@secured
def denied_lists_are_audited(table: Table) -> None:
    """The entry has the caller and the gRPC method."""
    started(table)
    for query in "", "count=true", "keys_only=true":
        stranger = Api(table, role="reader:other")
        same(stranger.call(f"keys?{query}")[0], 403)
        wait_until("the denial is audited", stranger.denials)
        same([(it["call"], it["address"], it["count"]) for it in stranger.denials()], [("Kv/Scan", "127.0.0.1", 1)])


@secured
def revoked_role_stops_the_next_page(table: Table) -> None:
    """The cursor does not carry the permission."""
    api = started(table)
    page = api.get("limit=2")
    table.run(f"user revoke {api.user} writer:{{}}*")
    same(api.call(f"keys?after={page['next']}")[0], 403)


@secured
def revoked_role_stops_busy_writers(table: Table) -> None:
    """No refused record is stored."""
    api = started(table)
    with api.busy():
        table.run(f"user revoke {api.user} writer:{{}}*")
        api.append(status=403)
    api.check()


@secured
def traffic_is_charged_once(table: Table) -> None:
    """The user has rates, which are high enough not to delay a request."""
    api = started(table)
    table.run(f"quota set --user {api.user} --write-rate 100MiB --read-rate 100MiB")
    api.append(numbered(5), 100_000)
    api.get("limit=100")
    for direction in "write", "read":
        charged = api.metric("prkdb_user_bytes_total", f'user="{api.user}",direction="{direction}"')
        expect(500_000 <= charged < 600_000, f"{charged} bytes are charged to {direction}")


@secured
def new_write_rate_applies_to_an_idle_stream(table: Table) -> None:
    """Delayed appends are stored once."""
    api = started(table)
    table.run(f"quota set --user {api.user} --write-rate 64KiB")

    def is_throttled() -> bool:
        api.append("a", 100_000)
        return api.metric("prkdb_user_throttled_seconds_total", f'user="{api.user}",direction="write"') > 0

    wait_until("the user is throttled", is_throttled)
    api.check()


@secured
def space_quota_refuses_appends_until_it_is_raised(table: Table) -> None:
    """Lists continue to work."""
    api = started(table, "--partitions 1")
    api.append("abc", 500_000)
    table.run("quota set --collections {} --space 1MiB")
    wait_until("the quota is used up", lambda: "quota_exceeded" in api.attempt()[1])
    api.check_scan()
    table.run("quota set --collections {} --space none")
    wait_until("appends succeed", lambda: api.attempt()[0] == 200)
    api.check()


def at_each_node(table: Table) -> list[Api]:
    """Creates a collection in all shards, and returns a client with an idle stream for each node."""
    table.run("collection create {} --partitions 6")
    apis = [Api(table, node) for node in table.cluster.nodes]
    for api in apis:
        api.append()
    return apis


@replicated
def each_node_lists_the_appends_of_the_others(table: Table) -> None:
    """A list has the append that another node has just acknowledged."""
    apis = at_each_node(table)
    for writer, reader in zip(apis * 3, (apis[1:] + apis[:1]) * 3, strict=True):
        writer.append()
        same([it["value"] for it in reader.scan("limit=4")], list(writer.acknowledged)[-len(KEYS) :])
        same(reader.get("count=true")["count"], len(KEYS))
    Api.check(*apis)


@replicated
def appends_succeed_after_leader_changes(table: Table) -> None:
    """The streams are idle during each change."""
    apis = at_each_node(table)
    for number in 1, 2, 3:
        table.run(f"drain {number}")
        for api in apis:
            api.append()
            api.check_scan()
        table.run(f"drain {number} --undo")
    Api.check(*apis)


@replicated
def appends_are_stored_once_during_leader_changes(table: Table) -> None:
    """All nodes receive requests."""
    apis = at_each_node(table)
    with apis[0].busy(1), apis[1].busy(1), apis[2].busy(1):
        for number, api in enumerate(apis, 1):
            table.run(f"leader transfer --to {number}")
            api.progress()
        table.run("rebalance --yes")
    Api.check(*apis)


@replicated
def revoked_role_stops_appends_at_each_node(table: Table) -> None:
    """A node forwards batches for other shards with its own identity, so it must check the permission first."""
    apis = at_each_node(table)
    for api in apis:
        table.run(f"user revoke {api.user} writer:{{}}*")
        api.append(status=403)
        same(api.call("keys")[0], 403)
    Api.check(*apis)


@replicated
def appends_are_stored_once_during_a_rolling_restart(table: Table) -> None:
    """The other nodes have streams to the node that stops."""
    apis = at_each_node(table)
    with apis[0].busy(1), apis[1].busy(1):
        for api in apis:
            api.node.stop()
            api.node.start().ready()
            api.append()
    Api.check(*apis)


@replicated
def appends_are_stored_once_after_the_leader_is_killed(table: Table) -> None:
    """A follower receives the requests."""
    apis = at_each_node(table)
    leader = document(table, "leader show")["node"]
    killed, follower = apis[leader - 1], apis[leader % 3]
    with follower.busy():
        killed.node.kill()
        follower.progress()
    follower.check_scan()
    killed.node.start().ready()
    Api.check(*apis)


@replicated
def node_without_a_quorum_does_not_acknowledge_or_list(table: Table) -> None:
    """Its stream works again when the other nodes return."""
    api, *others = at_each_node(table)
    for other in others:
        other.node.kill()
    with ThreadPoolExecutor() as pool:
        responses = pool.submit(api.attempt), pool.submit(api.call, "keys")
        expect(all(it.result()[0] in (503, 504) for it in responses), [it.result() for it in responses])
    for other in others:
        other.node.start()
    for other in others:
        other.node.ready()
    wait_until("appends succeed", lambda: api.attempt()[0] == 200)
    api.check(*others)
