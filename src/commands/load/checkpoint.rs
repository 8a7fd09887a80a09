//! Checkpoints: the progress of a run in a file, so that a later run can continue.
//!
//! For each lane, the file contains the position of the first unacknowledged record and its sequence number. It is
//! replaced in one step (temporary file, sync, rename, sync of the directory). It is never further behind a lane than
//! the number of batches that a server remembers of a producer.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::Path,
};

use prkdb_documents::failure::{Failure, Result};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{difference, fingerprint::Input, read::InputPosition, sticky::Sticky};
use crate::archive::PointBefore;

const SCHEMA: &str = "prkdb.batch-checkpoint/1";
/// Largest checkpoint; thousands of lanes need less.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// Content of the file.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct State {
    /// Name of the schema.
    pub schema: String,
    /// Absolute path of the input.
    pub input: String,
    /// Size of the input at that time.
    pub size: u64,
    /// Modification time of the input at that time.
    pub mtime: String,
    /// Checksums of the start and the end of the processed input.
    pub fingerprint: String,
    /// All input before this position was acknowledged or rejected.
    pub byte_offset: u64,
    /// Number of records before this position.
    pub record: u64,
    /// Number of lines before this position.
    pub line: u64,
    /// Number of stored records.
    pub put: u64,
    /// How many of them delete their key.
    #[serde(default)]
    pub deletions: u64,
    /// Number of rejected records.
    pub rejected: u64,
    /// Stored bytes of keys, values and headers.
    pub bytes: u64,
    /// The producer that sends the records.
    pub producer: Producer,
    /// State of the files with rejected records.
    pub rejects: Rejected,
    /// Target of the records.
    pub target: Target,
    /// Options that determine how records are read and grouped into batches.
    pub args: Value,
    /// The number of the cluster's last recovery when the load began. Earlier releases did not store it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_recovery: Option<u64>,
    /// The restore point that `--restore-point` took before the first run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore_point: Option<PointBefore>,
}

/// Producer of a run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Producer {
    /// Its id.
    pub id: u64,
    /// Timestamp of all records without their own: repeated batches must contain the same bytes.
    pub timestamp_ms: i64,
    /// Partition for records without a key, before the one at `byte_offset`.
    #[serde(default)]
    pub sticky: Sticky,
    /// State of each partition.
    pub lanes: Vec<LaneState>,
    /// The first key of each range in hexadecimal digits, with its partition, as far as the run has followed splits.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ranges: Vec<(String, u32)>,
    /// The end of each partition before the first record was sent; empty if that is not known.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub log_ends: Vec<u64>,
    /// The run has ended with a response to every batch, so no record beyond the positions of the lanes is stored.
    #[serde(default)]
    pub is_settled: bool,
}

/// State of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LaneState {
    /// Number of the partition.
    pub partition: u32,
    /// All its records before this position were acknowledged.
    pub byte_offset: u64,
    /// Sequence number of its next record.
    pub sequence: u32,
    /// First and last offset of its records.
    #[serde(default)]
    pub offsets: Option<(u64, u64)>,
}

/// State of the files with rejected records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Rejected {
    /// Rejected records before this position were written.
    pub byte_offset: u64,
    /// Length of the file with records.
    pub bytes: u64,
    /// Length of the file with reasons.
    pub reasons_bytes: u64,
}

/// Target of the records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Target {
    /// Id of the cluster.
    pub cluster_id: String,
    /// Name of the collection.
    pub collection: String,
    /// Id of the collection, which a new collection of the same name does not share.
    pub collection_id: u32,
    /// Number of partitions.
    pub partitions: u32,
    /// Partitioner.
    pub partitioner: i32,
    /// Largest number of records in a batch.
    pub batch_records: u32,
    /// Largest size of a batch in bytes.
    pub batch_bytes: u64,
}

impl State {
    /// Returns the state at the start of a run.
    pub(crate) fn new(input: &Input, target: Target, args: Value, timestamp_ms: i64) -> Self {
        Self {
            schema: SCHEMA.to_owned(),
            input: input.path.display().to_string(),
            size: input.size,
            mtime: input.mtime.clone(),
            fingerprint: String::new(),
            byte_offset: 0,
            record: 0,
            line: 0,
            put: 0,
            deletions: 0,
            rejected: 0,
            bytes: 0,
            producer: Producer {
                id: 0,
                timestamp_ms,
                sticky: Sticky::default(),
                lanes: Vec::new(),
                ranges: Vec::new(),
                log_ends: Vec::new(),
                is_settled: false,
            },
            rejects: Rejected::default(),
            target,
            args,
            last_recovery: None,
            restore_point: None,
        }
    }

    /// Parses the content of a checkpoint.
    pub(super) fn parse(path: &Path, content: &[u8]) -> Result<Self> {
        let state: Self = serde_json::from_slice(content).map_err(|error| {
            Failure::checkpoint_mismatch(format!("checkpoint {}: {error}", path.display()))
        })?;
        if state.schema != SCHEMA {
            let message = format!("checkpoint {}: schema '{}'", path.display(), state.schema);
            return Err(Failure::checkpoint_mismatch(message).into());
        }
        Ok(state)
    }

    /// Returns the position at which to continue.
    pub(crate) fn place(&self) -> InputPosition {
        InputPosition { offset: self.byte_offset, record: self.record, line: self.line }
    }

    /// Checks that no recovery has happened since the load began. A new load records the number of the last one.
    ///
    /// # Errors
    /// 7.
    pub(crate) fn check_recovery(&mut self, last_recovery: u64) -> Result {
        if *self.last_recovery.get_or_insert(last_recovery) >= last_recovery {
            return Ok(());
        }
        let message = "cannot resume: the cluster was recovered after a lost majority, and may have lost records that this load had stored";
        let hint = "remove the checkpoint and load the whole file again; for events, first find the last stored record with \
                    prkdb consume, and pass --skip";
        Err(Failure::checkpoint_mismatch(message.to_owned()).hint(hint).into())
    }

    /// Checks that the input, the target and the options are the same.
    ///
    /// # Errors
    /// 7 with the difference; 13 if the input cannot be read.
    pub(crate) fn check(&self, input: &Input, target: &Target, args: &Value) -> Result {
        let differs = |what: &str, then: &dyn std::fmt::Display, now: &dyn std::fmt::Display| {
            let message = format!("checkpoint: {what} was {then}, but is now {now}");
            Err(Failure::checkpoint_mismatch(message).into())
        };
        let path = input.path.display().to_string();
        if self.input != path {
            return differs("the input", &self.input, &path);
        }
        if let Some(difference) = difference::describe(&self.args, args) {
            return Err(Failure::checkpoint_mismatch(format!("checkpoint: {difference}"))
                .hint("resume with the options of the first run")
                .into());
        }
        if self.target != *target {
            let (then, now) = (&self.target, target);
            if then.cluster_id != now.cluster_id {
                return differs("the cluster", &then.cluster_id, &now.cluster_id);
            }
            if (&then.collection, then.collection_id) != (&now.collection, now.collection_id) {
                let shown = |target: &Target| {
                    format!("{} (id {})", target.collection, target.collection_id)
                };
                return differs("the collection", &shown(then), &shown(now));
            }
            if then.partitions != now.partitions {
                return differs("the number of partitions", &then.partitions, &now.partitions);
            }
            if then.partitioner != now.partitioner {
                let message = "checkpoint: the partitioner of the collection has changed";
                return Err(Failure::checkpoint_mismatch(message.to_owned()).into());
            }
            let limit =
                |it: &Target| format!("{} records and {} bytes", it.batch_records, it.batch_bytes);
            return differs("the limit of a batch", &limit(then), &limit(now));
        }
        if !input.has_fingerprint(&self.fingerprint, self.byte_offset)? {
            let what = format!("the part of {path} that was read has changed");
            return Err(Failure::checkpoint_mismatch(format!("checkpoint: {what}"))
                .hint("start again without --resume")
                .into());
        }
        Ok(())
    }
}

/// Reads a checkpoint.
///
/// # Errors
/// 13 if it cannot be read, 7 if it is no checkpoint.
pub(crate) fn read(path: &Path) -> Result<State> {
    if let Err(error) = fs::metadata(path)
        && error.kind() == io::ErrorKind::NotFound
    {
        let hint = "a load removes its checkpoint when it succeeds, so check whether it has finished; if it was refused before its first write, omit --resume";
        return Err(Failure::io(format_args!("open {}", path.display()), &error).hint(hint).into());
    }
    State::parse(path, &crate::support::input::file(path, FILE_BYTES_MAX)?)
}

/// Writes a checkpoint. After a crash, either the old or the new one exists.
///
/// # Errors
/// 13.
pub(crate) fn write(path: &Path, state: &State) -> Result {
    let save = || -> io::Result<()> {
        let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
        let dir = dir.unwrap_or(Path::new("."));
        let mut file = tempfile::Builder::new().prefix(".prkdb-").tempfile_in(dir)?;
        serde_json::to_writer(&mut file, state)?;
        file.write_all(b"\n")?;
        file.as_file().sync_all()?;
        file.persist(path).map_err(|error| error.error)?;
        File::open(dir)?.sync_all()
    };
    save().map_err(|error| Failure::io(format_args!("write {}", path.display()), &error).into())
}

/// Removes the checkpoint of a finished run.
///
/// # Errors
/// 13.
pub(crate) fn remove(path: &Path) -> Result {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(Failure::io(format_args!("remove {}", path.display()), &error).into())
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prkdb_documents::failure::Stop;

    fn target() -> Target {
        Target {
            cluster_id: "7f3a".into(),
            collection: "default".into(),
            collection_id: 1,
            partitions: 3,
            partitioner: 1,
            batch_records: 1000,
            batch_bytes: 1 << 20,
        }
    }

    fn refusal(result: Result) -> String {
        let Err(Stop::Failed(failure)) = result else { panic!("accepted") };
        assert_eq!(failure.exit(), 7);
        failure.message()
    }

    #[test]
    fn what_is_written_is_read_back_and_checked() {
        let dir = tempfile::tempdir().unwrap();
        let (data, path) = (dir.path().join("d.txt"), dir.path().join("c.json"));
        fs::write(&data, b"a,1\nb,2\n").unwrap();
        let input = Input::of(&data, true).unwrap();
        let args = serde_json::json!({"batch_size": 1000});
        let mut state = State::new(&input, target(), args.clone(), 7);
        state.byte_offset = 4;
        state.fingerprint = input.fingerprint(4).unwrap();
        write(&path, &state).unwrap();
        assert_eq!(read(&path).unwrap(), state);
        state.check(&input, &target(), &args).unwrap();

        let other = Target { partitions: 4, ..target() };
        let message = refusal(state.check(&input, &other, &args));
        assert_eq!(message, "checkpoint: the number of partitions was 3, but is now 4");
        let other = Target { cluster_id: "0000".into(), ..target() };
        assert!(refusal(state.check(&input, &other, &args)).contains("cluster"));
        let message =
            refusal(state.check(&input, &target(), &serde_json::json!({"batch_size": 1})));
        assert_eq!(message, "checkpoint: --batch-size was 1000, but is now 1");

        fs::write(&data, b"a,9\nb,2\n").unwrap();
        assert!(refusal(state.check(&input, &target(), &args)).contains("has changed"));
    }

    #[test]
    fn what_is_behind_the_prefix_may_change() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("d.txt");
        fs::write(&data, b"a,1\nbad\n").unwrap();
        let before = Input::of(&data, true).unwrap().fingerprint(4).unwrap();
        fs::write(&data, b"a,1\nb,2\nc,3\n").unwrap();
        assert_eq!(Input::of(&data, true).unwrap().fingerprint(4).unwrap(), before);
    }

    #[test]
    fn nonsense_is_no_checkpoint() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("c.json");
        fs::write(&path, b"{}").unwrap();
        refusal(read(&path).map(|_| ()));
    }
}
