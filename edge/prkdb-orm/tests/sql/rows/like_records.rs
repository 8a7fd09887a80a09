//! Queries over missing values, keys of two fields and pages return what a collection returns.

use prkdb::prelude::*;
use prkdb_orm::prelude::*;
use serde::{Deserialize, Serialize};

use crate::shop::fresh;

#[derive(Collection, Table, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[collection(key(group, number), index(fields(rank, order)))]
#[table(name = "odd \"name` ?")]
struct Item {
    group: String,
    number: u64,
    rank: Option<i8>,
    order: Option<String>,
    weight: f32,
}

#[tokio::test]
async fn queries_agree() -> anyhow::Result<()> {
    let place = fresh().await?;
    let (sql, db) = (SqlDb::connect(&place.url).await?, IndexedStorage::new(MemoryStorage::new()));
    sql.migrate::<Item>().await?;
    assert_eq!(sql.plan::<Item>().await?.with_drops().to_string(), "");
    let item = |n: u8| Item {
        group: ["a", "A", "a "][usize::from(n % 3)].into(),
        number: (n % 17).into(),
        rank: (n % 4 < 3).then_some((n % 5) as i8 - 2),
        order: ["", "é", "xé", "É", "%"].get(usize::from(n % 7)).map(|it| it.to_string()),
        weight: f32::from(n % 6) / 10.0,
    };
    let items: Vec<_> = (0..60).map(item).collect();
    assert_eq!(sql.upsert_batch(&items).await?, db.upsert_batch(&items).await?);
    assert_eq!(sql.delete_batch(&items[9..12]).await?, db.delete_batch(&items[9..12]).await?);
    assert_eq!(
        sql.query_by::<Item>("rank_order", &1).await?,
        db.query_by::<Item>("rank_order", &1).await?
    );

    macro_rules! agree {
        ($($calls:tt)*) => {
            let (query, name) = (|| sql.query::<Item>()$($calls)*, stringify!($($calls)*));
            agrees(query, db.query::<Item>()$($calls)*.collect().await?, name).await?;
        };
    }
    agree!(.where_rank_ne(1).order_by_rank());
    agree!(.where_rank_lt(1).order_by_weight_desc());
    agree!(.order_by_rank_desc().order_by_order());
    agree!(.order_by_order_desc().skip(5).take(9));
    agree!(.where_order_ends_with("é"));
    agree!(.where_order_ends_with("").where_weight_eq(0.1));
    agree!(.where_order_contains("\0"));
    agree!(.where_number_lt(u64::MAX).where_rank_is_none());
    agree!(.where_number_in([3, u64::MAX]));
    agree!(.take(0));

    let count = |condition| sql.query::<Item>().filter(condition).count();
    for condition in [Item::RANK.gt(0), Item::ORDER.ends_with("é")] {
        assert_eq!(count(condition.clone()).await? + count(condition.not()).await?, 48);
    }
    assert_eq!(sql.query::<Item>().take(5).delete().await?, 5);
    assert_eq!(sql.snapshot::<Item>().await?, db.query::<Item>().skip(5).collect().await?);
    Ok(())
}

async fn agrees<Q: SqlQuery<Row = Item>>(
    query: impl Fn() -> Q,
    expected: Vec<Item>,
    name: &str,
) -> anyhow::Result<()> {
    assert_eq!(query().collect().await?, expected, "{name}");
    assert_eq!(query().count().await?, expected.len(), "{name}");
    assert_eq!(query().last().await?.as_ref(), expected.last(), "{name}");
    let (mut paged, mut cursor) = query().paginate(4, None).await?;
    while let Some(next) = cursor {
        let (page, next) = query().paginate(4, Some(next.to_string().parse()?)).await?;
        paged.extend(page);
        cursor = next;
    }
    assert_eq!(paged, expected, "{name}");
    Ok(())
}
