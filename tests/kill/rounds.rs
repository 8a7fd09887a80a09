//! Kills under load and in start-up, again and again.

use std::{env, fs, io::Write as _, path::Path, sync::Arc};

use prkdb_client::Transport;
use prkdb_testkit::{Rng, TIME_LIMIT};
use tokio::time::timeout;

use crate::{
    clients::client,
    direct,
    ledger::{Ledger, check_kept, find},
    server::Server,
    writers::Writers,
};

/// What a run of kills met.
#[derive(Debug, Default)]
struct Met {
    kills: usize,
    /// Kills with writes that were sent and not answered.
    unanswered: usize,
    /// Kills before the node was ready.
    start_up: usize,
    /// Groups that were written past the page cache.
    direct: usize,
}

/// Who writes.
#[derive(Clone, Copy, PartialEq)]
enum Load {
    /// Writers of small batches and values.
    Small,
    /// The same, but they forget their producer: the planted defect.
    Forgetful,
    /// Writers of small batches and values, and one of large values.
    Mixed,
}

/// What is done to a node between its death and its next life.
type Harm = fn(&Server, life: usize);

/// Kills a node until `is_enough`, and judges it after each start. Returns what it met and held in the end.
async fn rounds(
    server: &mut Server,
    is_enough: impl Fn(&Met, &Ledger) -> bool,
    load: Load,
    harm: Harm,
) -> Result<(Met, Arc<Ledger>), String> {
    let mut rng = Rng::from_env();
    let lines = server.log_lines();
    let ledger = Arc::new(Ledger::new());
    let writers = match load {
        Load::Mixed => Writers::start_with(&[server.address], &ledger, false, true).await,
        _ => Writers::start(&[server.address], &ledger, load == Load::Forgetful).await,
    };
    let reader = client(server.address, Transport::Stream).await;
    let mut met = Met::default();
    while !is_enough(&met, &ledger) {
        // More than the writers have in flight, so that every life acknowledges writes of its own.
        let more = 40 + rng.next_u64() % 160;
        timeout(TIME_LIMIT, ledger.wait_for(more)).await.map_err(|_| "no answers")?;
        met.kills += 1;
        met.unanswered += usize::from(ledger.open() > 0);
        server.kill();
        // What is answered from here on was on its way, and need not be known.
        let acked = ledger.acked();
        met.direct = server.times_logged(direct::WRITTEN);
        harm(server, met.kills);
        if met.kills % 3 == 2 {
            met.kills += 1;
            met.start_up += usize::from(server.kill_in_start_up(rng.below(lines)));
        }
        // Reading takes its time, and what is written meanwhile would have to be read too.
        ledger.pause(true);
        server.start_again();
        check_kept(&acked, &find(&reader).await)?;
        ledger.pause(false);
    }
    let has_checkpoint = server.data().join("shard-0000000001/MANIFEST").exists();
    if met.kills >= 10 && !has_checkpoint {
        return Err("no checkpoint was ever taken".to_owned());
    }
    timeout(TIME_LIMIT, writers.finish()).await.map_err(|_| "writers do not end")?;
    ledger.judge(&find(&reader).await)?;
    Ok((met, ledger))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kills_lose_nothing_and_repeat_nothing() {
    let kills =
        env::var("PRKDB_KILLS").map_or(prkdb_testkit::sweep(25), |number| number.parse().unwrap());
    // The scheduler decides what a kill meets, so the kills continue until each case was met.
    let is_enough = |met: &Met, ledger: &Ledger| {
        assert!(
            met.kills < Ord::max(kills, 25) * 20,
            "the kills miss a case: {met:?}, {}",
            ledger.repeats()
        );
        met.kills >= kills
            && met.unanswered * 2 >= kills
            && met.start_up * 10 >= kills
            && ledger.repeats() > 0
    };
    let (met, ledger) =
        rounds(&mut Server::start(), is_enough, Load::Small, |_, _| {}).await.unwrap();
    let figures = format!(
        "{} kills, {} with unanswered writes, {} in start-up; {} records acknowledged and kept, {} \
         writes were applied and their answer lost\n",
        met.kills,
        met.unanswered,
        met.start_up,
        ledger.acked().len(),
        ledger.repeats(),
    );
    std::io::stdout().write_all(figures.as_bytes()).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kills_among_direct_writes_lose_nothing_and_repeat_nothing() {
    let kills =
        env::var("PRKDB_KILLS").map_or(prkdb_testkit::sweep(15), |number| number.parse().unwrap());
    let mut server = Server::start_with_options(&[
        "--direct-writes",
        direct::LOG_GROUPS,
        "--segment-bytes=4MiB",
        "--checkpoint-bytes=64KiB",
    ]);
    let is_possible = direct::is_possible(&server);
    let is_enough = |met: &Met, _: &Ledger| {
        assert!(
            met.kills < Ord::max(kills, 15) * 20,
            "too few groups are written directly: {met:?}"
        );
        met.kills >= kills && (met.direct >= kills || !is_possible)
    };
    let (met, ledger) = rounds(&mut server, is_enough, Load::Mixed, |_, _| {}).await.unwrap();
    assert_eq!(server.has_logged(direct::REFUSED), !is_possible);
    let figures = format!(
        "direct writes: {} kills, {} left a torn tail; {} groups written directly, {} records acknowledged and kept\n",
        met.kills,
        server.times_logged("cut a torn tail"),
        met.direct,
        ledger.acked().len(),
    );
    std::io::stdout().write_all(figures.as_bytes()).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn planted_writers_that_forget_their_producer_are_caught() {
    for _attempt in 0..40 {
        match rounds(&mut Server::start(), |met, _| met.kills >= 5, Load::Forgetful, |_, _| {})
            .await
        {
            Ok(_) => {}
            Err(reason) => {
                assert!(reason.starts_with("twice: "), "{reason}");
                return;
            }
        }
    }
    panic!("not caught");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn planted_loss_of_a_whole_life_is_caught() {
    let harm = |server: &Server, life: usize| {
        let kept = server.home().join("kept");
        if life == 1 {
            copy(&server.data(), &kept);
        } else if kept.exists() {
            fs::remove_dir_all(server.data()).unwrap();
            fs::rename(&kept, server.data()).unwrap();
        }
    };
    let reason =
        rounds(&mut Server::start(), |met, _| met.kills >= 6, Load::Small, harm).await.unwrap_err();
    assert!(reason.starts_with("lost: "), "{reason}");
}

/// Copies a data directory so that its node cannot tell, as with a disk snapshot.
fn copy(from: &Path, to: &Path) {
    fs::create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &target);
        } else if entry.file_name() != "BIRTH" {
            fs::copy(entry.path(), target).unwrap();
        }
    }
}
