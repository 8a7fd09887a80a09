#!/usr/bin/env python3
"""Eight shell loops transfer amounts between ten keys with `batch-put --atomic`, on three nodes whose leaders are killed.

The sum must never change. Each transfer also writes a receipt, so the balances must follow from the receipts, and the exit
code of each transfer must tell whether its receipt exists.

usage: transfer_check.py PRKDB-BINARY [KILLS]
"""

import collections
import json
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from lib.nodes import TIME_LIMIT_SECONDS, Cluster, expect, wait_until

LOOPS = 8
ACCOUNTS = [f"account{number}" for number in range(10)]
BALANCE = 1000
TRANSFERS_PER_PHASE = 15
LOOP = r"""
prkdb=$1 loop=$2 count=0 RANDOM=$2
while [ ! -e stop ]; do
  first=$((RANDOM % 10)) amount=$((RANDOM % 50 + 1)) receipt=receipt$loop.$((count += 1))
  from=account$first to=account$(((first + 1 + RANDOM % 9) % 10))
  found=$("$prkdb" get $from $to --columns value,version -o plain) || continue
  set -- $found
  printf '%s\n' "$from,$(($1 - amount))" "$to,$(($3 + amount))" "$receipt,$from $to $amount" > transfer$loop
  "$prkdb" batch-put --atomic transfer$loop --if-version $from $2 --if-version $to $4 -q 2>> errors
  echo $receipt $? >> results
done
"""


def results(cluster: Cluster) -> dict[str, int]:
    """Returns the exit code of each finished transfer, by the key of its receipt."""
    complete = (cluster.home / "results").read_text().split("\n")[:-1]
    return {receipt: int(code) for receipt, code in map(str.split, complete)}


def violation(cluster: Cluster) -> str | None:
    """Compares one snapshot of all keys with the transfers that had finished before it."""
    codes = results(cluster)
    keys = dict(line.split("\t") for line in cluster.run("scan --columns key,value -o plain --no-headers").splitlines())
    balances = {account: int(keys.pop(account)) for account in ACCOUNTS}
    if sum(balances.values()) != BALANCE * len(ACCOUNTS):
        return f"the sum has changed: {balances}"
    expected = dict.fromkeys(ACCOUNTS, BALANCE)
    for source, target, amount in map(str.split, keys.values()):
        expected[source] -= int(amount)
        expected[target] += int(amount)
    if balances != expected:
        return f"the balances are {balances}, but the receipts give {expected}"
    for receipt, code in codes.items():
        if code not in ((0, 5) if receipt in keys else (4, 5, 7)):
            return f"{receipt} has exit code {code}, and is {'stored' if receipt in keys else 'missing'}"
    return None


def verify(cluster: Cluster) -> int:
    """Fails at a violation. Returns the number of successful transfers."""
    if problem := violation(cluster):
        raise SystemExit(f"{(cluster.home / 'errors').read_text()[-1500:]}FAILED: {problem}")
    return list(results(cluster).values()).count(0)


def wait_for_transfers(cluster: Cluster) -> None:
    """Keeps verifying the keys until more transfers have succeeded."""
    goal = verify(cluster) + TRANSFERS_PER_PHASE
    wait_until(f"{goal} transfers have succeeded", lambda: verify(cluster) >= goal)


def main() -> None:
    """Runs the check."""
    expect(len(sys.argv) > 1, __doc__)
    wanted = int(sys.argv[2]) if len(sys.argv) > 2 else 3
    with Cluster(sys.argv[1], 3, "--shards", "1") as cluster:
        (cluster.home / "results").touch()
        cluster.run("batch-put --atomic --if-absent", "".join(f"{account},{BALANCE}\n" for account in ACCOUNTS))
        loops = [cluster.spawn("bash", "-c", LOOP, "loop", cluster.binary, str(loop)) for loop in range(LOOPS)]
        kills = 0
        while kills < wanted:
            wait_for_transfers(cluster)
            if leader := json.loads(cluster.run("shard list -o json"))["items"][-1]["leader"]:
                cluster.nodes[leader - 1].kill()
                kills += 1
                wait_for_transfers(cluster)
                cluster.nodes[leader - 1].start().ready()
        (cluster.home / "stop").touch()
        for loop in loops:
            loop.wait(TIME_LIMIT_SECONDS)
        verify(cluster)
        cluster.run(f"put {ACCOUNTS[0]} 1000000")
        expect(violation(cluster), "the check does not detect a changed balance")
        codes = dict(sorted(collections.Counter(results(cluster).values()).items()))
        print(f"ok: {kills} killed leaders, the sum never changed; transfers by exit code: {codes}")


if __name__ == "__main__":
    main()
