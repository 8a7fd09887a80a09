//! Consumer groups, their partitions and their members as rows.

use prkdb_client::wire;

use super::{
    Listing,
    cell::{Cell, Column, Kind},
};

pub const GROUPS: Listing = Listing {
    schema: "prkdb.consumer-list/1",
    columns: &[
        Column::new("GROUP", "group", Kind::Text),
        Column::new("STATE", "state", Kind::Text),
        Column::new("MEMBERS", "members", Kind::Number),
        Column::new("COLLECTIONS", "collections", Kind::Text),
        Column::new("LAG", "lag", Kind::Number),
        Column::new("COORDINATOR", "coordinator", Kind::Number),
        Column::new("LAST-COMMIT", "last_commit", Kind::Time),
        Column::new("OUT-OF-RANGE", "out_of_range", Kind::Number),
        Column::new("MISSING-OFFSETS", "missing_offsets", Kind::Number),
    ],
    empty: "(no consumer groups)",
};

/// The time since the oldest unread batch was appended.
pub const BEHIND: Column = Column::new("BEHIND", "behind", Kind::Duration);

pub const PARTITIONS: Listing = Listing {
    schema: "prkdb.consumer-describe/1",
    columns: &[
        Column::new("GROUP", "group", Kind::Text),
        Column::new("COLLECTION", "collection", Kind::Text),
        Column::new("PARTITION", "partition", Kind::Number),
        Column::new("CURRENT", "current", Kind::Number),
        Column::new("LOG-END", "log_end", Kind::Number),
        Column::new("LAG", "lag", Kind::Number),
        Column::new("LOG-START", "log_start", Kind::Number),
        Column::new("COMMITTED", "committed", Kind::Time),
        Column::new("MEMBER", "member", Kind::Text),
        BEHIND,
        Column::new("TRANSACTION", "transaction", Kind::Text),
        Column::new("OUT-OF-RANGE", "out_of_range", Kind::Text),
        Column::new("MISSING-OFFSET", "missing_offset", Kind::Text),
    ],
    empty: "(no commits)",
};

pub const MEMBERS: Listing = Listing {
    schema: "prkdb.consumer-members/1",
    columns: &[
        Column::new("GROUP", "group", Kind::Text),
        Column::new("MEMBER", "member", Kind::Text),
        Column::new("INSTANCE", "instance", Kind::Text),
        Column::new("CLIENT", "client", Kind::Text),
        Column::new("SILENT", "silent", Kind::Duration),
        Column::new("PARTITIONS", "partitions", Kind::Text),
    ],
    empty: "(no members)",
};

/// Shows an empty text as a hyphen.
pub fn text(text: String) -> Cell {
    if text.is_empty() { Cell::Absent } else { Cell::Text(text) }
}

/// Returns the partitions as `flights/3`.
pub fn places(set: &wire::PartitionSet) -> impl Iterator<Item = String> {
    set.partitions.iter().map(|partition| format!("{}/{partition}", set.collection))
}

pub fn row(group: wire::Group) -> Vec<Cell> {
    let wire::Group {
        name,
        state,
        members,
        collections,
        lag,
        coordinator,
        last_commit_ms,
        out_of_range,
        missing_offsets,
        has_hidden_offsets,
    } = group;
    vec![
        Cell::Text(name),
        Cell::Text(state),
        Cell::Number(u64::from(members)),
        Cell::List(collections),
        if last_commit_ms.is_some() && !has_hidden_offsets {
            Cell::Number(lag)
        } else {
            Cell::Absent
        },
        match coordinator {
            0 => Cell::Absent,
            node => Cell::Number(node),
        },
        last_commit_ms.map_or(Cell::Absent, Cell::Time),
        Cell::Number(out_of_range.into()),
        Cell::Number(missing_offsets.into()),
    ]
}

pub fn member_rows(described: &wire::GroupDescription) -> Vec<Vec<Cell>> {
    let wire::GroupDescription { group, members, .. } = described.clone();
    let name = group.unwrap_or_default().name;
    members
        .into_iter()
        .map(|member| {
            vec![
                Cell::Text(name.clone()),
                Cell::Text(member.id),
                text(member.instance_id),
                text(member.client),
                member.silent_ms.map_or(Cell::Absent, Cell::Duration),
                Cell::List(member.owned.iter().flat_map(places).collect()),
            ]
        })
        .collect()
}

pub fn partition_rows(described: &wire::GroupDescription) -> Vec<Vec<Cell>> {
    let wire::GroupDescription { group, partitions, members, .. } = described.clone();
    let name = group.unwrap_or_default().name;
    let owner = |of: &wire::GroupPartition| {
        let owns = |member: &&wire::GroupMember| {
            let is_of = |set: &wire::PartitionSet| {
                set.collection == of.collection && set.partitions.contains(&of.partition)
            };
            member.owned.iter().any(is_of)
        };
        members.iter().find(owns).map_or(Cell::Absent, |member| Cell::Text(member.id.clone()))
    };
    let mut rows = Vec::new();
    for partition in partitions {
        let number = |number: Option<u64>| number.map_or(Cell::Absent, Cell::Number);
        let owner = owner(&partition);
        let row = vec![
            Cell::Text(name.clone()),
            Cell::Text(partition.collection),
            Cell::Number(partition.partition.into()),
            number(partition.committed),
            Cell::Number(partition.log_end),
            number(partition.lag),
            Cell::Number(partition.log_start),
            partition.committed_ms.map_or(Cell::Absent, Cell::Time),
            owner,
            partition.behind_ms.map_or(Cell::Absent, Cell::Duration),
            partition.open_transaction.map_or(Cell::Absent, |id| {
                Cell::Text(if id.is_empty() { "(open)".to_owned() } else { id })
            }),
            Cell::Flag(partition.out_of_range),
            Cell::Flag(partition.missing_offset),
        ];
        rows.push(row);
    }
    rows
}
