//! Reads every object that a kept point needs.

use std::collections::BTreeMap;

use futures_util::{StreamExt as _, stream};

use crate::{Base, Error, Folder, Page, Result, base::Reader, plan::Missing};

/// Log objects that are read at once.
const GETS_AT_ONCE: usize = 16;

#[derive(Debug, Default)]
pub struct Verified {
    pub points: u64,
    pub objects: u64,
    /// Of bases and log, without compression.
    pub bytes: u64,
    /// One error for each damaged page, base or log object.
    pub damaged: Vec<Error>,
}

impl Verified {
    /// Notes damage. Any other error ends the check.
    fn note<T>(&mut self, read: Result<T>) -> Result<Option<T>> {
        match read {
            Err(error) if error.is_damage() => {
                self.damaged.push(error);
                Ok(None)
            }
            read => read.map(Some),
        }
    }
}

impl Folder {
    /// Verifies the points that a page keeps. `progress` gets the bytes of each step.
    pub async fn verify(&self, newest: &Page, progress: &(dyn Fn(u64) + Sync)) -> Result<Verified> {
        let (oldest, last) = self.span(newest)?;
        let mut found = Verified::default();
        let first = match self.page(oldest.page).await {
            Err(error) if error.is_damage() => oldest.page,
            page => page?.first_needed(),
        };
        let (mut missing, mut bases, mut logs) = (Missing::default(), BTreeMap::new(), Vec::new());
        let mut pages = self.pages_back(first..=last.page);
        while let Some(read) = pages.next().await {
            found.objects += 1;
            let Some(page) = found.note(read)? else {
                missing = Missing::default();
                continue;
            };
            if page.is_point() && page.number >= oldest.page {
                found.points += 1;
                missing.add(&page);
                let own = page.rows().filter_map(|(_, row)| row.base.clone());
                bases.extend(own.map(|base| (base.name.clone(), base)));
            }
            logs.extend(missing.take(&page).into_iter().map(|(_, object)| object));
        }
        found.note(missing.check(self, first))?;
        for base in bases.values() {
            found.note(self.verify_base(base).await)?;
            found.objects += u64::from(base.parts) + 1;
            found.bytes += base.bytes;
            progress(base.bytes);
        }
        let read = |object: crate::LogObject| async move {
            (object.bytes, self.read_log(object).await.map(drop))
        };
        let mut reads = stream::iter(logs).map(read).buffered(GETS_AT_ONCE);
        while let Some((bytes, read)) = reads.next().await {
            found.note(read)?;
            found.objects += 1;
            found.bytes += bytes;
            progress(bytes);
        }
        Ok(found)
    }

    async fn verify_base(&self, base: &Base) -> Result<()> {
        let mut reader = Reader::open(self, base).await?;
        while reader.next().await?.is_some() {}
        Ok(())
    }
}
