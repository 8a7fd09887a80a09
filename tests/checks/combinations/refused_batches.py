"""A load continues after a batch is refused for a rotated credential, a stopping node or a missing leader, or reports why not."""

import copy
import json
import re
from collections.abc import Callable
from pathlib import Path

from lib.nodes import TIME_LIMIT_SECONDS, expect, wait_until

from .added_partitions import transfer
from .groups import Group
from .loads import BATCH_PUT, KEYS, PRODUCE, ConcurrentGroup, Running, await_poll, create_events
from .running_writers import COUNTING, busy, follows, grow, started
from .table import RANGES, Table, same

situation = Group("refused_batches", has_key=True)
waiting = ConcurrentGroup("refused_batches_with_waits", "--shards 2", has_key=True)
replicated = Group("refused_batches_in_a_cluster", "--shards 2", nodes=3, has_key=True)
GROUPS = situation, waiting, replicated

PARTITIONS = "--partitions 2 --partitioner kafka"


class TokenFile:
    """A new collection, and a file with the token of a user who may only write to that collection."""

    def __init__(self, table: Table, settings: str = PARTITIONS) -> None:
        self.table, self.path = table, table.cluster.home / f"{table.name}.token"
        self.option = f"--token-file {self.path}"
        table.run(f"collection create {{}} {settings}")
        self.token = self.issue("user create {} --role writer:{}")
        self.write(self.token)

    def issue(self, line: str = "token create --user {}") -> str:
        """Returns the token that a command prints."""
        return str(json.loads(self.table.run(f"{line} -o json"))["token"])

    def write(self, text: str) -> None:
        """Replaces the file atomically."""
        private_file(self.path.with_suffix(".new"), text).replace(self.path)

    def revoke(self, token: str = "") -> None:
        """Revokes the current token, or another token."""
        self.table.run(f"token revoke {token or self.token} --yes")

    def rotate(self, write: Callable[[str], object] | None = None) -> None:
        """Writes a new token to the file, and then revokes the old token."""
        old, self.token = self.token, self.issue()
        (write or self.write)(self.token)
        self.revoke(old)

    def load(self, options: str = "", line: str = PRODUCE) -> Running:
        """Starts a load that uses the file, and waits until it has stored its first records."""
        return started(self.table, f"{line} {self.option} {options}")


def private_file(path: Path, text: str) -> Path:
    """Writes a file that only its owner can read."""
    path.touch(0o600)
    path.write_text(text)
    return path


def continues(*loads: Running) -> None:
    """Checks that each load stores further records, and has stored each record once and in order."""
    for load in loads:
        load.send()
    for load in loads:
        load.finish()


def rotates(table: Table, line: str) -> Running:
    """Checks a rotation while the load is idle."""
    file = TokenFile(table)
    load = file.load(line=line)
    file.rotate()
    continues(load)
    return load


def rotates_while_busy(table: Table, options: str = "", line: str = PRODUCE, times: int = 1) -> Running:
    """Checks rotations while records keep arriving."""
    file = TokenFile(table)
    load = file.load(options, line)
    for _ in range(times):
        with busy(load, repeats=1):
            load.send(KEYS * 2)
            file.rotate()
        load.store()
    continues(load)
    return load


def failure(load: Running, code: int) -> str:
    """Checks that a load fails, and that it reports exactly the stored records. Returns the code of its error."""
    error = json.loads(load.exits(code).splitlines()[-1])["error"]
    places = [sorted((it["partition"], it["offset"]) for it in own) for own in (load.table.log(), load.acknowledged())]
    same(places[0], places[1])
    same(error["details"]["produced"], len(places[0]))
    return str(error["code"])


def is_refused(file: TokenFile, change: Callable[[], object], options: str = "", code: str = "unauthenticated") -> None:
    """Changes the file, revokes the token, and checks that the next records end the load without being stored."""
    load = file.load(options)
    change()
    file.revoke()
    load.send()
    same(failure(load, 6), code)
    same(len(load.acknowledged()), len(KEYS))


def file_load(file: TokenFile, line: str) -> tuple[Running, dict[str, str]]:
    """Starts a paced load of a file, and returns it with the keys of the file when its first record is stored."""
    keys = {f"key-{number:03}": f"value-{number}" for number in range(60)}
    lines = [json.dumps({"key": key, "value": value}) + "\n" for key, value in keys.items()]
    (file.table.cluster.home / f"{file.table.name}.jsonl").write_text("".join(lines))
    load = Running(file.table, f"{line} {{}}.jsonl --rate 8 {file.option}")
    wait_until("the load has begun", load.acknowledged if load.prints_offsets else file.table.log)
    return load, keys


def has_once(table: Table, keys: dict[str, str]) -> None:
    """Checks that the log has exactly one record for each key."""
    same(sorted((it["key"], it["value"]) for it in table.log()), sorted(keys.items()))


@situation
def summary_counts_each_record_once_after_a_rotation(table: Table) -> None:
    """The load does not print offsets."""
    rotates(table, COUNTING)


@situation
def revert_takes_back_a_batch_put_across_a_rotation(table: Table) -> None:
    """The load has the same writer ID on both connections."""
    load = rotates(table, BATCH_PUT)
    table.run(f"revert -c {{}} {load.summary()['writer']} --yes")
    same(table.scan(), {})


@situation
def rotation_keeps_the_order_of_many_batches_in_flight(table: Table) -> None:
    """Each batch has one record."""
    rotates_while_busy(table, "--batch-size 1 --in-flight 16")


@waiting
def busy_batch_put_leaves_the_last_values_after_a_rotation(table: Table) -> None:
    """Each key is written several times."""
    load = rotates_while_busy(table, "--batch-size 2", BATCH_PUT)
    same(table.scan(), load.latest())


@waiting
def load_outlasts_more_rotations_than_it_has_retries(table: Table) -> None:
    """An acknowledgement resets the count."""
    rotates_while_busy(table, "--retries 1 --timeout 0", times=3)


@waiting
def idle_load_uses_a_token_that_was_written_after_the_revocation(table: Table) -> None:
    """Its request for added partitions is refused in between."""
    file = TokenFile(table)
    load = file.load()
    file.revoke()
    await_poll()
    file.write(file.issue())
    continues(load)


@waiting
def load_switches_its_token_and_its_partitions_at_once(table: Table) -> None:
    """Its request for added partitions has already replaced the connection of its stream."""
    file = TokenFile(table, "--no-index --partitions 1 --partitioner kafka")
    load = file.load()
    file.rotate()
    grow(table)
    follows(load)


@situation
def lingering_records_are_stored_with_the_rotated_token(table: Table) -> None:
    """The refused batch is sent at the end of the input."""
    file = TokenFile(table, "--partitions 1")
    load = file.load(f"--linger 1h --batch-size {len(KEYS)}")
    load.send("abc")
    file.rotate()
    load.finish()


@situation
def loads_share_a_token_file_that_is_overwritten_in_place(table: Table) -> None:
    """The new token ends with a line break."""
    file = TokenFile(table)
    loads = file.load(), file.load(line=BATCH_PUT)
    file.rotate(lambda token: file.path.write_text(f"{token}\n"))
    continues(*loads)


@situation
def load_rereads_the_token_file_of_the_environment(table: Table) -> None:
    """The variable takes precedence over the cluster key."""
    file, cluster = TokenFile(table), copy.copy(table.cluster)
    cluster.env = cluster.env | {"PRKDB_TOKEN_FILE": str(file.path)}
    load = started(table.at(cluster))
    file.rotate()
    continues(load)


@situation
def load_uses_a_replaced_certificate(table: Table) -> None:
    """The user of the old certificate is dropped."""
    file = TokenFile(table)
    file.issue("user create {}-2 --role writer:{}")
    for name in table.name, f"{table.name}-2":
        table.run(f"user certificate {name} --file {name}.pem")
    load = started(table, f"{PRODUCE} --tls-cert {{}}.pem")
    (table.cluster.home / f"{table.name}-2.pem").replace(table.cluster.home / f"{table.name}.pem")
    table.run("user drop {} --yes")
    continues(load)


@waiting
def load_follows_a_rotation_and_a_split_at_once(table: Table) -> None:
    """The same batch is refused for its token, and then for its partition."""
    file = TokenFile(table, RANGES)
    load = file.load()
    table.split(0, "g")
    file.rotate()
    continues(load)
    same(table.scan(), load.latest())


@waiting
def sync_uses_a_token_that_is_rotated_during_its_writes(table: Table) -> None:
    """The load is paced."""
    file = TokenFile(table)
    load, keys = file_load(file, f"{BATCH_PUT} --sync")
    file.rotate()
    load.exits(0)
    same(load.summary()["inserted"], len(keys))
    has_once(table, keys)


@waiting
def load_resumes_after_its_replaced_token_was_refused(table: Table) -> None:
    """The file gets a valid token before the second run."""
    file, line = TokenFile(table, "--partitions 1"), f"{PRODUCE} --checkpoint {{}}.checkpoint"
    revoked = file.issue()
    file.revoke(revoked)
    load, keys = file_load(file, line)
    file.write(revoked)
    file.revoke()
    load.process.wait(TIME_LIMIT_SECONDS)
    # On a machine that stalls, the load can finish before the revocation.
    if load.process.returncode:
        same(failure(load, 6), "unauthenticated")
        file.write(file.issue())
        table.run(f"{line} {{}}.jsonl --resume {file.option}")
    has_once(table, keys)


@situation
def revoked_token_stops_a_busy_load(table: Table) -> None:
    """The file is unchanged. The load exits while its input is still open."""
    file = TokenFile(table)
    load = file.load("--batch-size 1 --in-flight 16")
    with busy(load, repeats=1):
        file.revoke()
        load.process.wait(TIME_LIMIT_SECONDS)
    same(failure(load, 6), "unauthenticated")


@situation
def revoked_token_stops_a_load_whose_file_is_incomplete(table: Table) -> None:
    """The load does not skip the refused records, although it may skip invalid records."""
    file = TokenFile(table)
    is_refused(file, lambda: file.write(file.token[:20]), "--on-error continue")


@situation
def revoked_token_with_a_new_line_break_stops_a_load(table: Table) -> None:
    """The text of the file has changed, and the load has no timeout that could end a loop of reconnections."""
    file = TokenFile(table)
    is_refused(file, lambda: file.write(f"{file.token}\n"), "--timeout 0 --retries 1000")


@situation
def token_of_a_reader_stops_a_load(table: Table) -> None:
    """The error reports the missing permission."""
    file = TokenFile(table)
    is_refused(file, lambda: file.write(file.issue("user create {}-2 --role reader:{}")), code="permission_denied")


@situation
def rotated_token_does_not_lead_to_a_replaced_collection(table: Table) -> None:
    """The new collection has the same name."""
    file = TokenFile(table)
    load = file.load()
    table.run("collection drop {} --confirm {}")
    create_events(table, PARTITIONS)
    file.rotate()
    load.send()
    load.exits(3)
    same(table.log(), [])


@situation
def loads_outlast_a_graceful_restart(table: Table) -> None:
    """One load is idle, and its token is rotated before the stop."""
    file, node = TokenFile(table), table.cluster.nodes[0]
    loads = file.load(), started(table, f"{PRODUCE} --batch-size 1 --in-flight 16"), started(table, BATCH_PUT)
    file.rotate()
    with busy(*loads[1:], repeats=1):
        loads[1].send(KEYS * 10)
        node.stop()
        node.start().ready()
    continues(*loads)


@situation
def busy_load_outlasts_a_crash_straight_after_a_rotation(table: Table) -> None:
    """Some of its batches may have been refused, and others lost."""
    file = TokenFile(table)
    load = file.load("--batch-size 2")
    with busy(load, repeats=1):
        file.rotate()
        load.send()
        table.crash()
    continues(load)


@situation
def load_reports_its_stored_records_if_the_node_stays_stopped(table: Table) -> None:
    """A record that is stored without an acknowledgement requires an unknown outcome."""
    file, node = TokenFile(table), table.cluster.nodes[0]
    load = file.load("--batch-size 1 --timeout 3s")
    with busy(load, repeats=1):
        load.send(KEYS * 10)
        node.stop()
        load.process.wait(TIME_LIMIT_SECONDS)
    node.start().ready()
    message, values = load.exits(load.process.returncode), [it["value"] for it in load.records()]
    expect(load.process.returncode, message)
    same(len(values), len(set(values)))
    same(re.findall(r'"produced":(\d+)', message), [str(len(load.acknowledged()))])
    expect(len(values) == len(load.acknowledged()) or '"outcome":"unknown"' in message, message)


def load_on_each_node(file: TokenFile) -> list[Running]:
    """Starts a load for each node, which is given only the address of that node."""
    return [file.load(f"-s {node.server}") for node in file.table.cluster.nodes]


@replicated
def loads_use_a_token_that_is_rotated_between_leader_changes(table: Table) -> None:
    """Their streams are forwarded, or move to the new leader."""
    file = TokenFile(table)
    loads = load_on_each_node(file)
    with busy(*loads, repeats=1):
        transfer(table, 2)
        file.rotate()
        transfer(table, 3)
    continues(*loads)


@replicated
def loads_outlast_a_graceful_restart_of_the_leader(table: Table) -> None:
    """Their batches are acknowledged while it is stopped."""
    loads, leader = load_on_each_node(TokenFile(table)), table.cluster.nodes[2]
    transfer(table, 3)
    with busy(*loads, repeats=1):
        leader.stop()
    for load in loads:
        load.store()
    leader.start().ready()
    continues(*loads)


@replicated
def loads_outlast_the_loss_of_the_quorum(table: Table) -> None:
    """The remaining node refuses their batches, because it has no leader."""
    file = TokenFile(table)
    transfer(table, 1)
    loads = load_on_each_node(file)
    with busy(*loads, repeats=1):
        for node in table.cluster.nodes[1:]:
            node.kill()
        table.attempt(f"put -c {{}} probe value -s {table.cluster.nodes[0].server} --timeout 4s")
        for node in table.cluster.nodes[1:]:
            node.start()
        for node in table.cluster.nodes[1:]:
            node.ready()
    continues(*loads)
