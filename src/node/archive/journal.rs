//! The writer's position in the journal. The store can be replaced while a node runs, so each new page is checked against it.

use prkdb_archive::{Folder, Page, Row};

use super::{clock::stamp, unavailable};
use crate::{Node, outcome::Failure};

/// A folder, and the newest page of its journal.
pub(super) struct Journal {
    pub(super) folder: Folder,
    pub(super) id: String,
    pub(super) newest: Page,
    /// The next page, if adding it has failed. It is sent again, so that its objects are not uploaded again under new names.
    pub(super) unconfirmed: Option<Page>,
}

impl Journal {
    /// Fails unless the store still has the newest page. After a failure, the writer opens the journal again, which reports the cause.
    pub(super) async fn check(&self) -> Result<(), Failure> {
        let is_unchanged = match self.newest.number {
            0 => self.folder.id().await?.as_ref() == Some(&self.id),
            number => match self.folder.page(number).await {
                Err(error) if error.is_damage() => false,
                page => page? == self.newest,
            },
        };
        if is_unchanged {
            return Ok(());
        }
        let url = self.folder.url();
        Err(unavailable(format!("{url} no longer has the newest page of the journal")))
    }

    /// Adds a page, unless it would follow a missing page or the page of another archive.
    pub(super) async fn add(&mut self, page: Page) -> Result<(), Failure> {
        if let Err(failure) = self.check().await {
            self.unconfirmed.get_or_insert(page);
            return Err(failure);
        }
        self.append(page).await
    }

    /// Sends the unconfirmed page again, unless the store has lost the objects that were uploaded for it.
    pub(super) async fn resend(&mut self) -> Result<(), Failure> {
        let Some(page) = self.unconfirmed.clone() else { return Ok(()) };
        match self.folder.check_uploads(&page).await {
            Ok(()) => self.add(page).await,
            Err(error) if error.is_damage() => {
                self.unconfirmed = None;
                Ok(())
            }
            Err(error) => Err(error.into()),
        }
    }

    async fn append(&mut self, page: Page) -> Result<(), Failure> {
        assert_eq!(page.number, self.newest.number + 1, "pages have no holes");
        assert!(page.time_ms > self.newest.time_ms, "pages can be searched by time");
        if let Err(error) = self.folder.add_page(&page).await {
            self.unconfirmed.get_or_insert(page);
            return Err(error.into());
        }
        (self.newest, self.unconfirmed) = (page, None);
        Ok(())
    }

    /// Adds a page after which nothing counts that was archived before, except for the points that exist.
    pub(super) async fn begin_again(&mut self, node: &Node) -> Result<(), Failure> {
        let mut page = Page { recovery: node.fencing().number(), ..self.newest.next() };
        page.shards.iter_mut().flatten().for_each(|row| *row = Row::new(page.number));
        stamp(node, &mut page);
        // The newest page was just read, and may be damaged.
        self.append(page).await
    }
}
