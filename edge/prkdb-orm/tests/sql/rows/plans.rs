//! When a struct changes, a plan says what its table needs. Nothing that is there goes without being asked for.

use prkdb_orm::prelude::*;

use crate::shop::fresh;

mod first {
    #[derive(prkdb_orm::Table)]
    #[table(name = "users")]
    pub struct User {
        pub id: u64,
        pub email: String,
        pub fax: Option<String>,
    }
}

/// The same table, a year later.
#[derive(Table, Debug, PartialEq)]
#[table(name = "users")]
struct User {
    id: u64,
    #[index(unique)]
    email: String,
    /// Rows that are there already get the default, as records of a collection do.
    #[serde(default)]
    age: u32,
    city: Option<String>,
}

#[tokio::test]
async fn plans() -> anyhow::Result<()> {
    let place = fresh().await?;
    let db = SqlDb::connect(&place.url).await?;
    let plan = db.plan::<first::User>().await?;
    assert!(!plan.is_empty());
    assert!(plan.to_string().contains("CREATE TABLE"), "{plan}");
    assert!(db.count::<first::User>().await.is_err(), "a plan changes nothing");
    db.apply(&plan).await?;
    assert!(db.plan::<first::User>().await?.is_empty());
    for (id, email) in [(1, "ada@example.com"), (2, "bob@example.com")] {
        db.insert(&first::User { id, email: email.into(), fax: Some("none".into()) }).await?;
    }

    let plan = db.plan::<User>().await?;
    for part in ["age", "city", "email"] {
        assert!(plan.to_string().contains(part), "{plan}");
    }
    db.apply(&plan).await?;
    let ada = db.get::<User>(&1).await?;
    assert_eq!(ada, Some(User { id: 1, email: "ada@example.com".into(), age: 0, city: None }));
    let twin = User { id: 3, email: "ada@example.com".into(), age: 1, city: None };
    let error = db.insert(&twin).await.expect_err("the index is there");
    assert_eq!(error.code().name(), "unique_violation");

    // The column that no field has is still there. It goes when that is said.
    assert!(db.plan::<User>().await?.is_empty());
    assert_eq!(place.number("SELECT COUNT(fax) FROM users").await?, 2);
    let plan = db.plan::<User>().await?.with_drops();
    assert!(plan.to_string().contains("fax"), "{plan}");
    db.apply(&plan).await?;
    assert!(place.number("SELECT COUNT(fax) FROM users").await.is_err());
    assert_eq!(db.count::<User>().await?, 2);
    Ok(())
}
