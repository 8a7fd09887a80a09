//! Callers and tokens as rows and documents.

use prkdb_client::wire;

use super::{
    Listing,
    cell::{Cell, Column, Kind, TimeStyle},
    object::Object,
};

pub const TOKEN_CREATED: &str = "prkdb.token-create/1";

pub const CALLER: Listing = Listing {
    schema: "prkdb.auth-whoami/1",
    columns: &[
        Column::new("USER", "user", Kind::Text),
        Column::new("ROLES", "roles", Kind::Text),
        Column::new("CREDENTIAL", "credential", Kind::Text),
        Column::new("EXPIRES", "expires", Kind::Time),
    ],
    empty: "",
};

pub const TOKENS: Listing = Listing {
    schema: "prkdb.token-list/1",
    columns: &[
        Column::new("ID", "id", Kind::Text),
        Column::new("USER", "user", Kind::Text),
        Column::new("CREATED", "created", Kind::Time),
        Column::new("EXPIRES", "expires", Kind::Time),
        Column::new("NOTE", "note", Kind::Text),
    ],
    empty: "(no tokens)",
};

pub fn token_row(token: wire::TokenInfo) -> Vec<Cell> {
    vec![
        Cell::Text(token.id),
        Cell::Text(token.user),
        Cell::Time(token.created_ms),
        token.expires_ms.map_or(Cell::Absent, Cell::Time),
        Cell::Text(token.note),
    ]
}

/// The list of tokens. Its last column says why a token is refused.
pub const LISTED_TOKENS: Listing = Listing {
    columns: &[
        Column::new("ID", "id", Kind::Text),
        Column::new("USER", "user", Kind::Text),
        Column::new("CREATED", "created", Kind::Time),
        Column::new("EXPIRES", "expires", Kind::Time),
        Column::new("NOTE", "note", Kind::Text),
        Column::new("ENDED", "ended", Kind::Text),
    ],
    ..TOKENS
};

pub fn listed_token_row(token: wire::TokenInfo, is_of_other_key: bool) -> Vec<Cell> {
    let mut row = token_row(token);
    row.push(if is_of_other_key {
        Cell::from("with the former cluster key")
    } else {
        Cell::Absent
    });
    row
}

pub fn caller_row(caller: wire::WhoAmIReply) -> Vec<Cell> {
    vec![
        Cell::Text(caller.name),
        Cell::List(caller.roles),
        Cell::Text(caller.credential),
        caller.expires_ms.map_or(Cell::Absent, Cell::Time),
    ]
}

pub fn new_token(schema: &'static str, created: wire::CreateTokenReply, time: TimeStyle) -> Object {
    let mut document =
        Listing { schema, ..TOKENS }.line(&token_row(created.info.unwrap_or_default()), time);
    document.add("token", created.token);
    document
}

pub fn revoked(token: wire::TokenInfo) -> Object {
    let mut document = Object::document("prkdb.token-revoke/1");
    document.add("id", token.id).add("user", token.user);
    document
}
