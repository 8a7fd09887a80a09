//! A service whose tables are there already gives them types. Names differ, and columns that the struct does not have
//! are left alone.

use prkdb_orm::prelude::*;

use crate::shop::fresh;

#[derive(Table, Debug, PartialEq)]
#[table(name = "app_users")]
struct User {
    #[key]
    #[column(name = "user_id")]
    id: i64,
    #[column(name = "e_mail")]
    email: String,
    nickname: Option<String>,
}

#[tokio::test]
async fn existing_table() -> anyhow::Result<()> {
    let place = fresh().await?;
    place
        .run(
            "CREATE TABLE app_users (user_id BIGINT NOT NULL PRIMARY KEY, e_mail VARCHAR(200) NOT NULL,
                 nickname VARCHAR(40), logins INTEGER NOT NULL DEFAULT 0);
             INSERT INTO app_users VALUES (7, 'ada@example.com', NULL, 12);",
        )
        .await?;
    let db = SqlDb::connect(&place.url).await?;

    // Nothing has to change for the struct to fit.
    assert!(db.plan::<User>().await?.is_empty());
    let ada = db.get::<User>(&7).await?;
    assert_eq!(ada, Some(User { id: 7, email: "ada@example.com".into(), nickname: None }));

    db.update::<User, _>(&7, |user| user.nickname = Some("Countess".into())).await?;
    db.put(&User { id: 7, email: "ada@example.org".into(), nickname: None }).await?;
    assert_eq!(place.number("SELECT logins FROM app_users WHERE user_id = 7").await?, 12);
    db.insert(&User { id: 8, email: "bob@example.com".into(), nickname: None }).await?;
    assert_eq!(
        place.texts("SELECT e_mail FROM app_users ORDER BY user_id").await?,
        ["ada@example.org", "bob@example.com"]
    );

    // A struct that does not fit is refused by name, and not read as something else.
    #[derive(Table, Debug)]
    #[table(name = "app_users")]
    struct Wrong {
        #[key]
        user_id: i64,
        password: String,
    }
    let error = db.get::<Wrong>(&7).await.expect_err("there is no such column");
    assert_eq!(error.code().name(), "table_mismatch");
    assert!(error.to_string().contains("password"), "{error}");
    Ok(())
}
