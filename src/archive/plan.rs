//! Finds the objects that points need, by following the journal backwards.

use std::collections::BTreeMap;

use futures_util::TryStreamExt as _;

use crate::{Base, Error, Folder, LogObject, Page, Point, Result, names};

/// What a restore of one point reads.
#[derive(Clone, Debug)]
pub struct Plan {
    pub point: Point,
    /// By number; `None` for a shard that begins empty.
    pub shards: Vec<Option<ShardPlan>>,
}

#[derive(Clone, Debug)]
pub struct ShardPlan {
    pub base: Base,
    /// In order. The first may begin before the end of the base.
    pub logs: Vec<LogObject>,
}

impl Plan {
    /// Returns the size of the bases and the log, without compression.
    pub fn bytes(&self) -> u64 {
        let of = |it: &ShardPlan| it.base.bytes + it.logs.iter().map(|log| log.bytes).sum::<u64>();
        self.shards.iter().flatten().map(of).sum()
    }
}

/// The entries that are still to be found: for each shard, the end of its base and the last missing entry.
#[derive(Debug, Default)]
struct Missing(BTreeMap<u32, (u64, u64)>);

impl Missing {
    /// Adds what a point needs.
    fn add(&mut self, point: &Page) {
        self.0.extend(point.rows().filter_map(|(shard, row)| Some((shard, row.needed_log()?))));
    }

    /// Returns the needed objects that a page names, the last one first.
    fn take(&mut self, page: &Page) -> Vec<(u32, LogObject)> {
        let mut found = Vec::new();
        for (shard, row) in page.rows() {
            for object in row.logs.iter().rev() {
                let Some((base, last)) = self.0.get_mut(&shard) else { break };
                if object.last == *last {
                    *last = object.first.saturating_sub(1);
                    if *last <= *base {
                        self.0.remove(&shard);
                    }
                    found.push((shard, object.clone()));
                }
            }
        }
        found
    }

    /// Fails if entries are still missing after the page with this number.
    fn check(&self, folder: &Folder, number: u64) -> Result<()> {
        let Some((shard, (_, last))) = self.0.first_key_value() else { return Ok(()) };
        let problem =
            format!("and the pages after it do not contain entry {last} of shard {shard}");
        Err(Error::damaged(&folder.path(&names::page(number)), problem))
    }
}

impl Folder {
    /// Reads the pages of a point.
    pub async fn plan(&self, point: Point) -> Result<Plan> {
        let page = self.page(point.page).await?;
        if !page.is_point() || page.rows().any(|(_, row)| row.base.is_none()) {
            return Err(Error::damaged(
                &self.path(&names::page(point.page)),
                "is not a restore point",
            ));
        }
        let begin = |row: &Option<crate::Row>| {
            Some(ShardPlan { base: row.as_ref()?.base.clone()?, logs: Vec::new() })
        };
        let mut shards: Vec<_> = page.shards.iter().map(begin).collect();
        let mut missing = Missing::default();
        missing.add(&page);
        let mut pages = self.pages((page.first_needed()..=page.number).rev());
        while !missing.0.is_empty()
            && let Some(earlier) = pages.try_next().await?
        {
            for (shard, object) in missing.take(&earlier) {
                if let Some(Some(plan)) = shards.get_mut(shard as usize) {
                    plan.logs.push(object);
                }
            }
        }
        missing.check(self, page.first_needed())?;
        shards.iter_mut().flatten().for_each(|plan| plan.logs.reverse());
        Ok(Plan { point, shards })
    }
}
