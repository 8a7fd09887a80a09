#!/usr/bin/env python3
"""Who may call what, for every RPC that proto/ declares.

    matrix.py PROJECT_DIR           write matrix.csv beside this file
    matrix.py --check PROJECT_DIR   exit 1 if an RPC of proto/ has no rule here, or matrix.csv is not up to date

The callers: `anonymous` has no credentials; `monitor` and `backup` have that role; `reader`, `writer` and `owner` have theirs for
`orders.*`; `admin` has it for the cluster; `other` is writer:billing.*; `node` shows a certificate of the cluster's key.
Every request is about the collection `orders.eu`, or the group `orders.app`.

The answers: `ok` is anything but the two refusals, since the rest of the request may be wrong; `filtered` is ok, and
names only what the caller may see.
"""

import csv
import io
import pathlib
import re
import sys

HERE = pathlib.Path(__file__).resolve().parent
CALLERS = ["anonymous", "monitor", "reader", "writer", "owner", "admin", "other", "node", "backup"]
NO, WHO = "permission_denied", "unauthenticated"

# What a call needs, and who has it: every caller that is not named is refused.
NEEDS = {
    "nothing": dict.fromkeys(CALLERS, "ok"),
    "a user": dict.fromkeys(["monitor", "reader", "writer", "owner", "admin", "other", "node", "backup"], "ok"),
    "list": dict.fromkeys(["monitor", "reader", "writer", "owner", "admin", "node"], "ok")
    | {"reader": "filtered", "writer": "filtered", "owner": "filtered", "other": "filtered", "backup": "filtered"},
    "see": dict.fromkeys(["monitor", "reader", "writer", "owner", "admin"], "ok"),
    "read": dict.fromkeys(["reader", "writer", "owner", "admin"], "ok"),
    "write": dict.fromkeys(["writer", "owner", "admin"], "ok"),
    "own": dict.fromkeys(["owner", "admin"], "ok"),
    "monitor": dict.fromkeys(["monitor", "admin", "node"], "ok"),
    "back up": dict.fromkeys(["backup", "admin"], "ok"),
    "administer": dict.fromkeys(["admin"], "ok"),
    "be a node": dict.fromkeys(["node"], "ok"),
}

RULES = {  # service/method: (needs, on what, note)
    "Kv/Put": ("write", "collection", ""),
    "Kv/Get": ("read", "collection", ""),
    "Kv/Delete": ("write", "collection", ""),
    "Kv/MultiGet": ("read", "collection", ""),
    "Kv/Exchange": ("a user", "", "each operation in the stream is judged by itself, as the single call is"),
    "Kv/BatchPut": ("write", "collection", "judged at the first message, and again when rights change"),
    "Kv/Expire": ("write", "collection", ""),
    "Kv/Scan": ("read", "collection", ""),
    "Stream/Produce": ("write", "collection", "judged at the first message, and again when rights change"),
    "Stream/Fetch": ("read", "collection", "a stream that follows ends when the right is taken away"),
    "Stream/ListOffsets": ("read", "collection", ""),
    "Watch/Watch": ("read", "collection", "ends when the right is taken away"),
    "Txn/Begin": ("read", "collection", ""),
    "Txn/Read": ("read", "collection", "another user's snapshot is answered as snapshot_gone"),
    "Txn/Scan": ("read", "collection", "another user's snapshot is answered as snapshot_gone"),
    "Txn/Commit": ("write", "collection", "write for each collection it changes, read for each it has read; all or nothing"),
    "Txn/CommitEvents": ("write", "collection", "as Commit; offsets need the rights of Groups/CommitOffsets"),
    "Txn/List": ("monitor", "cluster", ""),
    "Txn/Abort": ("administer", "cluster", ""),
    "Txn/Release": ("administer", "cluster", ""),
    "Txn/Rollback": ("a user", "", "another user's snapshot stays"),
    "Collections/List": ("list", "collections", ""),
    "Collections/Create": ("own", "collection", ""),
    "Collections/Describe": ("see", "collection", "refused also where there is no such collection: names are not given away"),
    "Collections/Alter": ("own", "collection", ""),
    "Collections/Define": ("own", "collection", "also for a dry run"),
    "Collections/Rename": ("own", "collection", "under both names"),
    "Collections/Split": ("own", "collection", ""),
    "Collections/Move": ("administer", "cluster", ""),
    "Collections/Drop": ("own", "collection", ""),
    "Collections/Truncate": ("own", "collection", ""),
    "Mirrors/List": ("a user", "", "lists only the mirrors that the caller may see"),
    "Mirrors/Define": ("own", "collection", "also for a dry run"),
    "Mirrors/Ends": ("own", "collection", ""),
    "Mirrors/Append": ("own", "collection", ""),
    "Mirrors/ReadGroup": ("own", "group", ""),
    "Mirrors/Commit": ("own", "group", "and `own` for the collections"),
    "Mirrors/Report": ("own", "collection", ""),
    "Mirrors/Promote": ("own", "collection", ""),
    "Groups/ListGroups": ("list", "groups", ""),
    "Groups/DescribeGroups": ("see", "group", "without names: as ListGroups"),
    "Groups/FetchOffsets": ("read", "group and collection", ""),
    "Groups/CommitOffsets": ("read", "group and collection", ""),
    "Groups/Join": ("read", "group and every collection", "judged at the first message, and again when rights change"),
    "Groups/DeleteGroup": ("own", "group", ""),
    "Groups/DeleteOffsets": ("own", "group", ""),
    "Groups/RemoveMember": ("own", "group", ""),
    "Groups/ListResets": ("see", "group", ""),
    "Admin/Metadata": ("a user", "", "a collection it names needs `see`"),
    "Admin/Status": ("a user", "", ""),
    "Admin/Metrics": ("monitor", "cluster", "has names of all groups and collections"),
    "Admin/Version": ("a user", "", ""),
    "Admin/History": ("monitor", "cluster", ""),
    "Admin/Backup": ("back up", "cluster", "has everybody's records, and the hashes of passwords"),
    "Admin/ConfirmBackup": ("back up", "cluster", ""),
    "Admin/SyncArchive": ("back up", "cluster", "before a drop or a truncation, the right to that is enough"),
    "Admin/CreateSnapshot": ("administer", "cluster", ""),
    "Admin/Clean": ("administer", "cluster", ""),
    "Admin/ListSnapshots": ("a user", "", ""),
    "Admin/PlanOffsetReset": ("see", "group and collections", "changes nothing"),
    "Admin/ResetConsumerOffset": ("own", "group", "and `read` for the collections"),
    "Admin/StartReplication": ("administer", "cluster", ""),
    "Admin/StopReplication": ("administer", "cluster", ""),
    "Admin/Diagnose": ("administer", "cluster", ""),
    "Admin/SetLogLevel": ("administer", "cluster", ""),
    "Members/ListMembers": ("a user", "", ""),
    "Members/AddMember": ("administer", "cluster", ""),
    "Members/Recover": ("administer", "cluster", ""),
    "Members/PromoteMember": ("administer", "cluster", ""),
    "Members/SwitchRoles": ("administer", "cluster", ""),
    "Members/RemoveMember": ("administer", "cluster", ""),
    "Members/ReplaceMember": ("administer", "cluster", ""),
    "Members/TransferLeader": ("administer", "cluster", ""),
    "Members/Rebalance": ("administer", "cluster", ""),
    "Members/MoveShard": ("administer", "cluster", ""),
    "Members/Drain": ("administer", "cluster", ""),
    "Members/ListShards": ("a user", "", ""),
    "Members/ListVoters": ("a user", "", ""),
    "Peer/Introduce": ("be a node", "cluster", "the admin is refused, too"),
    "Peer/Admit": ("be a node", "cluster", ""),
    "Peer/Replace": ("be a node", "cluster", ""),
    "Peer/Figures": ("be a node", "cluster", ""),
    "Peer/Adopt": ("be a node", "cluster", ""),
    "Peer/Append": ("be a node", "cluster", ""),
    "Peer/Vote": ("be a node", "cluster", ""),
    "Peer/TakeOver": ("be a node", "cluster", ""),
    "Peer/HandOver": ("be a node", "cluster", ""),
    "Peer/ForwardDrain": ("be a node", "cluster", ""),
    "Peer/BatchPut": ("be a node", "cluster", ""),
    "Peer/Produce": ("be a node", "cluster", ""),
    "Peer/ReadIndex": ("be a node", "cluster", ""),
    "Peer/Command": ("be a node", "cluster", ""),
    "Peer/Define": ("be a node", "cluster", ""),
    "Peer/NoteRepeat": ("be a node", "cluster", ""),
    "Peer/RecoveryStep": ("be a node", "cluster", ""),
    "Peer/ArchiveStep": ("be a node", "cluster", ""),
    "Peer/Reshape": ("be a node", "cluster", ""),
    "Peer/InstallSnapshot": ("be a node", "cluster", ""),
    "Peer/SharedIndex": ("be a node", "cluster", ""),
    "Access/WhoAmI": ("a user", "", ""),
    "Access/ListUsers": ("administer", "cluster", ""),
    "Access/CreateUser": ("administer", "cluster", ""),
    "Access/AlterUser": ("administer", "cluster", "everybody may change their own password"),
    "Access/DropUser": ("administer", "cluster", ""),
    "Access/ListTokens": ("administer", "cluster", "everybody may list, make and revoke their own tokens"),
    "Access/CreateToken": ("administer", "cluster", "as ListTokens; never with more rights than its user has"),
    "Access/RevokeToken": ("administer", "cluster", "as ListTokens"),
    "Access/CreateSession": ("a user", "", "only for the caller, who must be a user"),
    "Access/SetQuota": ("administer", "cluster", ""),
    "Access/ListQuotas": ("list", "quotas", "a user sees their own rates, and the spaces of their collections"),
    "Access/ListClients": ("a user", "", "without the role monitor, only their own clients"),
}
# Served, but not declared in proto/.
OTHERS = {
    "grpc.health.v1.Health/Check": ("nothing", "", "probes have no credentials"),
    "grpc.health.v1.Health/Watch": ("nothing", "", ""),
    "grpc.reflection.v1.ServerReflection/ServerReflectionInfo": ("a user", "", ""),
}


def declared(project: str) -> list[str]:
    """Returns every RPC of proto/ as service/method."""
    found = []
    for path in sorted((pathlib.Path(project) / "proto").rglob("*.proto")):
        text = re.sub(r"//[^\n]*|/\*.*?\*/", "", path.read_text(), flags=re.S)
        for service, body in re.findall(r"\bservice\s+(\w+)\s*\{(.*?)\n\}", text, flags=re.S):
            found += [f"{service}/{method}" for method in re.findall(r"\brpc\s+(\w+)", body)]
    return found


def main() -> None:
    """Writes or checks matrix.csv."""
    args = [arg for arg in sys.argv[1:] if arg != "--check"]
    if len(args) != 1 or not (pathlib.Path(args[0]) / "proto").is_dir():
        sys.exit(__doc__)
    rpcs = declared(args[0])
    missing = [rpc for rpc in rpcs if rpc not in RULES]
    gone = [rpc for rpc in RULES if rpc not in rpcs]
    if missing or gone:
        sys.exit(f"no rule for: {', '.join(missing) or '-'}; not in proto/ any more: {', '.join(gone) or '-'}")
    rules = {rpc: RULES[rpc] for rpc in rpcs} | OTHERS
    out = io.StringIO()
    table = csv.writer(out, lineterminator="\n")
    table.writerow(["rpc", "needs", "on", *CALLERS, "note"])
    for rpc, (needs, on, note) in rules.items():
        answers = [NEEDS[needs].get(caller, WHO if caller == "anonymous" else NO) for caller in CALLERS]
        table.writerow([rpc, needs, on, *answers, note])
    path = HERE / "matrix.csv"
    if "--check" in sys.argv:
        if not path.exists() or path.read_text() != out.getvalue():
            sys.exit("matrix.csv is not what matrix.py makes")
    else:
        path.write_text(out.getvalue())
    print(f"{len(rpcs)} RPCs of proto/, {len(rules)} rows, {len(rules) * len(CALLERS)} answers")


if __name__ == "__main__":
    main()
