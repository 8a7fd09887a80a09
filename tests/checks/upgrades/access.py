"""Users, tokens and quotas of a secured cluster keep their meaning, whichever release changes them."""

import itertools
import subprocess
import uuid

from combinations.table import rows, same
from lib.nodes import TIME_LIMIT_SECONDS, Node, expect, wait_until

from .fleet import REFUSED, Case, Fleet
from .routes import Route, Steps

DENIED = 6
LAG_EXCEEDED = 10


def stages(fleet: Fleet) -> Steps:
    """Has old nodes; a new leader; an old leader beside a new node; and finally new nodes."""
    yield
    fleet.switch(fleet.new, fleet.nodes[0])
    fleet.lead(1)
    yield
    fleet.lead(2)
    yield
    fleet.switch(fleet.new, *fleet.nodes[1:])
    fleet.await_level()
    yield


situation = Route("access", stages, 3, "--election-timeout 1s..2s", has_key=True)
first_key = Route("access", has_key=True, starts_new=True, options="--audit-log none")
old_key = Route("access", has_key=True)
ROUTES = [situation, first_key, old_key]


class Token:
    """A token of the user that has the name of the situation."""

    def __init__(self, case: Case, text: str) -> None:
        self.case, self.path = case, case.cluster.home / f"{uuid.uuid4().hex}.token"
        self.path.touch(0o600)
        self.path.write_text(text)

    def attempt(self, line: str) -> subprocess.CompletedProcess[str]:
        """Runs a command with this token instead of the cluster key."""
        env = self.case.cluster.env
        self.case.cluster.env = {name: value for name, value in env.items() if name != "PRKDB_CLUSTER_KEY"}
        try:
            return self.case.attempt(f"--token-file {self.path} {line}")
        finally:
            self.case.cluster.env = env

    def create_token(self, options: str = "") -> Token:
        """Creates another token for its own user."""
        done = self.attempt(f"token create {options}")
        expect(done.returncode == 0, done.stderr)
        return Token(self.case, done.stdout)

    def has_code(self, line: str, code: int) -> None:
        """Waits until a command exits with a code at every node. The clients take turns."""

        def wait_at(node: Node) -> None:
            wait_until(f"{line} exits with code {code}", lambda: self.attempt(f"-s {node.server} {line}").returncode == code)

        for node, binary in zip(self.case.fleet.nodes, itertools.cycle(self.case.fleet.binaries)):
            with self.case.fleet.client(binary):
                wait_at(node)


def create_user(case: Case, role: str = "writer") -> Token:
    """Creates a user with a role in the collection."""
    return Token(case, case.run(f"user create {case.name} --role {role}:{case.name}"))


def token_ids(case: Case) -> list[str]:
    """Returns the IDs of the user's tokens."""
    return [it["id"] for it in rows(case.run("token list -o ndjson")) if it["user"] == case.name]


@situation
def token_of_the_old_release_keeps_its_permissions(case: Case) -> Steps:
    """It can read its collection, and nothing else."""
    case.create()
    with case.fleet.client(case.fleet.old):
        token = create_user(case, "reader")
    for _ in range(3):
        yield
        token.has_code("get -c {} a", 0)
        token.has_code("put -c {} a wrong", DENIED)
        token.has_code("scan -c default", DENIED)
    case.check()


@situation
def dropped_user_stays_dropped_at_each_stage(case: Case) -> Steps:
    """A new user with that name does not make the earlier tokens valid."""
    case.create()
    dropped: list[Token] = []
    for _ in range(3):
        token = create_user(case)
        token.has_code("get -c {} a", 0)
        for earlier in dropped:
            earlier.has_code("get -c {} a", DENIED)
        case.run(f"user drop {case.name} --yes")
        dropped.append(token)
        yield
        token.has_code("get -c {} a", DENIED)
    for _ in case.each_client():
        expect(case.name not in case.run("user list"), "the user is listed")


def leak(case: Case) -> tuple[str, Token]:
    """Returns the ID of a user's first token, and a token that the first one has created at the new leader."""
    case.create()
    token = create_user(case)
    [leaked] = token_ids(case)
    return leaked, token.create_token(f"-s {case.fleet.nodes[0].server}")


def cascade(case: Case, leaked: str, created: Token, options: str = "") -> None:
    """Checks that `--cascade` revokes the created token, unless it fails."""
    done = case.attempt(f"token revoke {leaked} --cascade --yes {options}")
    is_valid = created.attempt("get -c {} a").returncode == 0 and token_ids(case)
    expect(done.returncode or not is_valid, f"exit code 0, but the created token is valid\n{done.stdout}{done.stderr}")


@situation
def cascade_works_at_a_new_leader(case: Case) -> Steps:
    """Its followers are old."""
    yield
    leaked, created = leak(case)
    case.run(f"token revoke {leaked} --yes -s {case.fleet.nodes[0].server}", REFUSED)
    cascade(case, leaked, created, f"-s {case.fleet.nodes[0].server}")


@situation
def cascade_is_not_ignored_by_an_old_node(case: Case) -> Steps:
    """A new node has recorded the creator, but the old node does not know the option."""
    yield
    leaked, created = leak(case)
    yield
    cascade(case, leaked, created, f"-s {case.fleet.nodes[1].server}")


@situation
def old_client_revokes_a_token_that_has_created_none(case: Case) -> Steps:
    """A token that has created another one is refused, and stays valid."""
    yield
    yield
    yield
    leaked, created = leak(case)
    case.old(f"token revoke {leaked} --yes", REFUSED)
    case.old(f"token revoke {next(it for it in token_ids(case) if it != leaked)} --yes")
    created.has_code("get -c {} a", DENIED)
    case.old(f"token revoke {leaked} --yes")


@situation
def new_client_does_not_accept_a_partial_lag_from_an_old_node(case: Case) -> None:
    """The group lags in a collection that the user may not see."""
    case.create()
    case.consume()
    Case(case.fleet, "hidden").create()
    case.run("reset-offset {} --topic hidden --to-earliest --allow-new --yes")
    token = create_user(case, "reader")
    token.has_code("get -c {} a", 0)
    done = token.attempt("consumer lag {} --fail-above 0")
    expect(done.returncode == LAG_EXCEEDED, f"exit code {done.returncode}, although the group lags\n{done.stdout}{done.stderr}")


@situation
def apply_changes_users_with_both_clients(case: Case) -> Steps:
    """An old node does not report the version of the users."""
    for stage in range(3):
        yield
        for number, _ in enumerate(case.each_client()):
            case.run(f"user create applied-{stage}-{number} --no-token --role reader:before")
            settings = case.run("export").replace("reader:before", "reader:after")
            (case.cluster.home / "users.toml").write_text(settings)
            case.run("apply users.toml --yes")
            same(case.run("export"), settings)


def refuses_to_start_without_key(case: Case, binary: str) -> None:
    """Restarts the node with another binary, and without its key."""
    node = case.fleet.nodes[0]
    node.stop()
    node.binary, node.env = binary, {name: value for name, value in case.cluster.env.items() if name != "PRKDB_CLUSTER_KEY"}
    output = node.start().process.stdout
    assert output is not None
    expect(not output.readline(), "the node serves the secured data without a key")
    same(node.process.wait(TIME_LIMIT_SECONDS), 2)


@old_key
def upgrade_without_the_key_is_refused(case: Case) -> None:
    """The old release has secured the data."""
    create_user(case)
    refuses_to_start_without_key(case, case.fleet.new)
