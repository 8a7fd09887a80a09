//! What goes wrong has the same names on every server, and they are those of PrkDB.

use prkdb_orm::prelude::*;

use crate::shop::fresh;

#[derive(Table, Clone, Debug, PartialEq)]
#[table(name = "teams")]
struct Team {
    id: u32,
    #[index(unique)]
    name: String,
}

#[derive(Table, Clone, Debug, PartialEq)]
#[table(name = "players")]
struct Player {
    id: u32,
    #[references(Team)]
    team: u32,
}

#[tokio::test]
async fn errors() -> anyhow::Result<()> {
    let place = fresh().await?;
    let db = SqlDb::connect(&place.url).await?;
    // Tables may be named in any order.
    db.migrate::<(Player, Team)>().await?;
    let reds = Team { id: 1, name: "Reds".into() };
    db.insert(&reds).await?;
    db.insert(&Player { id: 10, team: 1 }).await?;

    let error = db.insert(&reds).await.expect_err("the key is taken");
    assert_eq!(error.code().name(), "already_exists");
    let error = db.insert(&Team { id: 2, ..reds.clone() }).await.expect_err("the name is taken");
    assert_eq!(error.code().name(), "unique_violation");
    assert!(error.to_string().contains("teams") && error.to_string().contains("name"), "{error}");
    let error = db.insert(&Player { id: 11, team: 9 }).await.expect_err("there is no such team");
    assert_eq!(error.code().name(), "reference_violation");
    let error = db.delete::<Team>(&1).await.expect_err("it has a player");
    assert_eq!(error.code().name(), "reference_violation");

    #[derive(Table, Debug)]
    #[table(name = "nowhere")]
    struct Nowhere {
        id: u32,
    }
    let error = db.count::<Nowhere>().await.expect_err("there is no such table");
    assert_eq!(error.code().name(), "table_mismatch");
    let error = db.query_by::<Team>("colour", "red").await.expect_err("there is no such field");
    assert_eq!(error.code().name(), "no_such_index");

    // Nobody listens at a port that was free a moment ago.
    let port = std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
    let nowhere = format!("postgres://prk@127.0.0.1:{port}/none");
    let error = SqlDb::connect(&nowhere).await.expect_err("no server");
    assert_eq!(error.code().name(), "unreachable");
    let error = SqlDb::connect("oracle://127.0.0.1/none").await.expect_err("no such dialect");
    assert_eq!(error.code().name(), "unsupported");
    Ok(())
}
