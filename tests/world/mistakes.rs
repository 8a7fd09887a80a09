//! A run without random faults, in which an operator's mistakes disturb the archive. Some runs have no mistake at all.

use std::time::Duration;

use prkdb::node::{Config, config::Destination};
use tokio::time::{sleep, timeout};

use crate::{
    chance, log, operator,
    run::{HEALING_TIME_MAX, Run},
};

pub(crate) async fn live(run: &Run) {
    let (archived, mistakes) = (run.archived.as_ref().unwrap(), chance::below(4));
    if mistakes == 0 {
        archived.expect_no_warning();
    }
    run.hosts.all().into_iter().for_each(|host| run.hosts.start(host, false));
    let operator = async {
        for _ in 0..mistakes {
            sleep(chance::millis(1000..3000)).await;
            make_mistake(run).await;
        }
        sleep(Duration::from_secs(3)).await;
        run.end();
    };
    let story = async {
        operator::await_healthy(run).await;
        tokio::join!(run.write_chains(0), operator);
        operator::await_healthy(run).await;
    };
    assert!(
        timeout(HEALING_TIME_MAX, story).await.is_ok(),
        "waited in vain until the cluster is healthy"
    );
}

async fn make_mistake(run: &Run) {
    let (hosts, time) = (&run.hosts, chance::millis(1000..6000));
    match chance::below(4) {
        0 => {
            log::note("the operator forgets --archive-window");
            run.count("forgotten_options");
            restart(run, |config| config.archive.window = None);
        }
        1 => {
            let (host, ahead_ms) =
                (hosts.any(), chance::one_of(&[-3_600_000, -5000, 5000, 3_600_000]));
            log::note(&format!("the clock of node {host} is {ahead_ms} ms ahead for {time:?}"));
            run.count("clock_steps");
            hosts.set_clock(host, ahead_ms);
            sleep(time).await;
            hosts.set_clock(host, 0);
        }
        // Only a single node accepts this option.
        2 if hosts.all().len() == 1 => {
            log::note(&format!("the operator pauses the retention for {time:?}"));
            run.count("paused_retentions");
            restart(run, |config| config.pauses_retention = true);
            sleep(time).await;
            restart(run, |config| config.pauses_retention = false);
        }
        _ => {
            log::note(&format!("the operator forgets --archive for {time:?}"));
            run.count("forgotten_options");
            let destination = hosts.config(1).archive.destination;
            restart(run, |config| config.archive.destination = Destination::Unnamed);
            sleep(time).await;
            restart(run, |config| config.archive.destination = destination.clone());
        }
    }
}

/// Restarts all nodes with other options.
fn restart(run: &Run, change: impl Fn(&mut Config)) {
    run.hosts.configure(|_, config| change(config));
    for host in run.hosts.all() {
        run.hosts.kill(host, None);
        run.hosts.start(host, false);
    }
}
