//! Restores of the node or of the collection, from a backup or an archive. The steps continue on whatever is restored.

use std::fs;

use prkdb_proto::v1::AlterCollectionRequest;
use prkdb_testkit::{model::key_bytes, wait_until_async};

use crate::{
    paths::Path,
    plan::{KINDS, Kind, Reset},
    run::{Expected, Run},
};

/// A backup or a restore point.
#[derive(Clone)]
pub(crate) struct Saved {
    /// The command that restores it, without a target.
    command: String,
    expected: Expected,
}

impl Run {
    pub(crate) async fn back_up(&mut self) {
        let command = if self.options.has_archive {
            let printed = self.node.must("archive sync").await;
            let time = printed.split_once("--at ").unwrap().1.lines().next().unwrap();
            format!("archive restore {} --at {time}", self.node.archive())
        } else {
            if self.backup.is_some() {
                fs::remove_file(self.node.data().with_file_name("backup")).unwrap();
            }
            self.node.must("backup create backup").await;
            "backup restore backup".to_owned()
        };
        self.backup = Some(Saved { command, expected: self.expected.clone() });
    }

    async fn last_backup(&mut self) -> Saved {
        if self.backup.is_none() {
            self.back_up().await;
        }
        self.backup.clone().unwrap()
    }

    /// Replaces the node. The result is a new cluster, in which only groups continue.
    pub(crate) async fn restore_node(&mut self) {
        let Saved { command, expected } = self.last_backup().await;
        self.expected = expected;
        self.expected
            .readings
            .retain(|kind, _| matches!(kind, Kind::Group | Kind::Worker | Kind::Script));
        self.expected.model.pass_to(self.node.now);
        self.forget_clients();
        self.node.stop(true).await;
        fs::remove_dir_all(self.node.data()).unwrap();
        // The model has no gaps in its offsets. The simulation restores with them.
        self.node.must(&format!("{command} --data-dir data --reuse-offsets --keep-users")).await;
        self.node.restores += 1;
        self.node.start();
        self.client = self.node.client().await;
        self.follow_ranges().await;
        wait_until_async("the transactions that were open are aborted", async || {
            self.client.list_transactions().await.unwrap().is_empty()
        })
        .await;
        self.check_log().await;
        self.check_output().await;
        let path =
            if self.options.has_archive { Path::NodeFromArchive } else { Path::NodeFromBackup };
        path.enter();
    }

    fn forget_clients(&mut self) {
        self.readers.clear();
        self.producers.clear();
        self.scan = None;
    }

    /// The copy must be the collection as it was at the time of the backup.
    pub(crate) async fn restore_collection(&mut self) {
        let Saved { command, expected: Expected { name, mut model, .. } } =
            self.last_backup().await;
        let copy = format!("copy{}", self.node.stamps.next());
        let printed = self.node.must(&format!("{command} --collection {name} --as {copy}")).await;
        let placed = self.client.partitions(&copy).await.unwrap();
        model.begin_copy(self.node.now, |key, original| {
            if placed.has_ranges() { placed.of(&key_bytes(key)) } else { original }
        });
        self.wait_for_retention(2, 0).await;
        let _compared = self.compare(&copy, &model).await;
        if !self.options.keeps_copies {
            self.client.drop_collection(&copy).await.unwrap();
            return;
        }
        self.continue_on(copy, model).await;
        if printed.contains("the retention of the copy is") {
            let retention_bytes = self.expected.model.rules().bytes;
            self.alter(AlterCollectionRequest { retention_bytes, ..Default::default() }).await;
        }
        self.settle().await;
        let path =
            if self.options.has_archive { Path::CopyFromArchive } else { Path::CopyFromBackup };
        path.enter();
    }

    /// Drops the collection, and starts all readers again at the beginning of its copy.
    async fn continue_on(&mut self, copy: String, model: prkdb_testkit::model::Model) {
        for kind in KINDS {
            self.disconnect(kind).await;
        }
        self.forget_clients();
        self.client.drop_collection(&self.expected.name).await.unwrap();
        self.expected.name = copy;
        self.expected.model = model;
        self.expected.readings.clear();
        self.follow_ranges().await;
        for state in self.describe().await {
            self.expected.model.append(
                state.place.unwrap().number,
                0..=state.size_bytes,
                Vec::new(),
            );
        }
        let script = self.options.has_script.then_some(Kind::Script);
        for kind in [Kind::Group, Kind::Worker].into_iter().chain(script) {
            self.reset(kind, Reset::Earliest).await;
        }
    }
}
