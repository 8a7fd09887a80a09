//! Acknowledged records survive a kill, and the indexes fit them. A third of the kills hit the opening.

use std::{
    io::{BufRead as _, BufReader, Write as _},
    process::{Command, Stdio},
    time::Duration,
};

use prkdb::prelude::*;

use crate::each::{Note, open};

/// Set for the process that is killed: the name of its storage, and the directory.
const VICTIM: &str = "PRKDB_STORAGE_VICTIM";

async fn write_for_ever(name: &str, dir: &str) -> anyhow::Result<()> {
    let say = |line: String| std::io::stderr().write_all(line.as_bytes());
    say("opening\n".into())?;
    let db = IndexedStorage::new(open(name, dir.as_ref())?);
    for id in db.count::<Note>().await? as u64.. {
        // The second write moves an index entry.
        db.insert(&Note::new(id, 0)).await?;
        db.put(&Note::new(id, 1)).await?;
        say(format!("{id}\n"))?;
    }
    Ok(())
}

#[tokio::test]
async fn killed() -> anyhow::Result<()> {
    if let Ok(victim) = std::env::var(VICTIM) {
        let (name, dir) = victim.split_once(' ').expect("a name and a directory");
        return write_for_ever(name, dir).await;
    }
    let kills: u64 = std::env::var("PRKDB_KILLS").map_or(Ok(6), |kills| kills.parse())?;
    for name in ["sqlite", "sled"] {
        let (dir, mut acknowledged) = (tempfile::tempdir()?, Vec::<u64>::new());
        for round in 0..kills {
            let mut child = Command::new(std::env::current_exe()?)
                .args(["killed::killed", "--exact", "--nocapture"])
                .env(VICTIM, format!("{name} {}", dir.path().display()))
                .stdout(Stdio::null())
                .stderr(Stdio::piped())
                .spawn()?;
            let mut lines = BufReader::new(child.stderr.take().expect("piped")).lines();
            let mut said: Vec<_> =
                lines.by_ref().take(if round % 3 == 1 { 1 } else { 20 }).collect();
            // Varies the moment of the kill.
            tokio::time::sleep(Duration::from_millis(round % 11)).await;
            child.kill()?;
            said.extend(lines);
            assert_eq!(child.wait()?.code(), None, "{name} ended by itself: {said:?}");
            for line in said.into_iter().skip(1) {
                acknowledged.push(line?.parse()?);
            }
        }
        let db = IndexedStorage::new(open(name, dir.path())?);
        for id in &acknowledged {
            assert_eq!(db.get::<Note>(id).await?, Some(Note::new(*id, 1)), "{name} lost {id}");
        }
        assert!(db.verify().await?.problems.is_empty(), "{name}");
    }
    Ok(())
}
