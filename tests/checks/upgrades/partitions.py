"""Clients of both releases follow a key to the partition that a producer has chosen, on nodes of both releases."""

from collections.abc import Callable
from itertools import product

from combinations.chosen_partitions import HASHED, KEY, STATES, check_write, create, delete, follows, put, while_key_moves
from combinations.table import Table

from .fleet import Case
from .kafka import Transaction
from .routes import Route

new_node = Route("partitions", starts_new=True)
old_node = Route("partitions")
ROUTES = [new_node, old_node]


def add_state(route: Route, state: Callable[[Table], int]) -> None:
    """Adds a situation in which the client has the other release than the node."""

    def check(case: Case) -> None:
        create(case)
        partition = state(case)
        with case.fleet.client(case.fleet.old if route.starts_new else case.fleet.new):
            check_write(case, partition, lambda: put(case))
            follows(case, partition)

    check.__name__ = f"{'old' if route.starts_new else 'new'}_client_writes_a_key_that_is_{state.__name__}"
    route(check)


def add_transaction(exists: bool, commits: bool, is_old: bool) -> None:
    """Adds a situation in which a Kafka transaction writes the key to partition 0."""

    def check(case: Case) -> None:
        create(case)
        if exists:
            put(case)
        transaction = Transaction(case, KEY)
        with case.fleet.client(case.fleet.old if is_old else case.fleet.new):
            put(case)
            delete(case)
            put(case)
            transaction.end(commits)
            follows(case, 0 if case.scan()[KEY] == transaction.value else HASHED)

    key, end = "an_existing" if exists else "a_new", "committed" if commits else "aborted"
    check.__name__ = f"{'old' if is_old else 'new'}_client_writes_{key}_key_of_a_transaction_that_is_{end}"
    new_node(check)


for pair in product(ROUTES, STATES):
    add_state(*pair)
for flags in product((False, True), repeat=3):
    add_transaction(*flags)


@old_node
def new_client_puts_a_key_that_a_producer_writes_and_deletes(case: Case) -> None:
    """Each value is stored once."""
    create(case)
    while_key_moves(case, lambda: put(case))


@old_node
def old_node_accepts_puts_without_retries_while_a_key_moves(case: Case) -> None:
    """The client has the same release."""
    create(case)
    with case.fleet.client(case.fleet.old):
        while_key_moves(case, lambda: put(case, options="--retries 0"), count=60)
