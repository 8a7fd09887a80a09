//! Reads and resets of consumer groups.

use serde_json::json;

use super::{Answer, reads::seen};
use crate::{
    plan::{Kind, Reset},
    run::{Run, hold},
};

/// A reset is refused if retention has passed its plan meanwhile, and is then planned again.
const ATTEMPTS: usize = 10;

impl Run {
    /// Reads up to `count` records, or to the end. A command without a reader must not move the group.
    pub(crate) async fn consume_as_group(&mut self, count: Option<usize>) {
        let limit = count.map_or_default(|count| format!("-n {count}"));
        let name = &self.expected.name;
        let line = format!(
            "consume {name} --group Script --commit-on-write --exit-at-end --skip-trimmed -o ndjson {limit}"
        );
        match self.script.rng.below(4) {
            0 => drop(self.shell(&line, &[], false).await.expect(&[0])),
            1 => drop(
                self.shell(&line.replace("--commit-on-write", "--no-commit"), &[], true)
                    .await
                    .expect(&[0]),
            ),
            _ => {}
        }
        let records = self.shell(&line, &[], true).await.expect(&[0]).documents();
        let (model, reading) =
            (&self.expected.model, self.expected.readings.get_mut(&Kind::Script).unwrap());
        hold(&line, records.iter().try_for_each(|record| reading.take(model, &seen(record))));
        if count != Some(records.len()) {
            hold(&line, reading.check_whole(model));
        }
    }

    /// Repeats a reset until it succeeds, and tells the model where the group is then.
    async fn repeat_reset(
        &mut self,
        kind: Kind,
        to: Reset,
        reset: impl AsyncFn(&mut Self) -> Answer,
    ) {
        self.disconnect(kind).await;
        let mut answer = reset(self).await;
        for _ in 1..ATTEMPTS {
            if [7, 409].contains(&answer.code) {
                answer = reset(self).await;
            }
        }
        if let Reset::Time(percent) = to
            && [7, 409].contains(&answer.code)
        {
            let refusal = format!("{} {}", answer.context, String::from_utf8_lossy(&answer.body));
            return self.check_unreached(self.stamp_at(percent), &refusal).await;
        }
        answer.expect(&[0, 200]);
        let from = match to {
            Reset::Earliest => 0,
            Reset::Latest => self.stamp_at(100),
            Reset::Time(percent) => self.stamp_at(percent),
            Reset::Current => return,
        };
        self.expected.readings.insert(kind, self.expected.model.reading(from));
    }

    pub(super) async fn reset_by_command(&mut self, kind: Kind, to: Reset) {
        let destination = match to {
            Reset::Earliest => "--to-earliest".to_owned(),
            Reset::Latest => "--to-latest".to_owned(),
            Reset::Current => "--to-current".to_owned(),
            Reset::Time(percent) => format!("--to-datetime @{}", self.stamp_at(percent)),
        };
        let name = self.expected.name.clone();
        let start = format!(
            "reset-offset {kind:?} --topic {name} --allow-new --force-active --confirm {kind:?}"
        );
        let options = self.script.some_of(&["--reason test", "--no-headers"]);
        let line = format!(
            "{start} {destination} {options} {}",
            self.script.rng.pick(&["--execute", "--yes"])
        );
        self.repeat_reset(kind, to, async |run| run.change(&line, &[]).await).await;
        if self.script.one_in(2) {
            let other = self.script.rng.pick(&["--to-earliest", "--to-latest"]);
            self.change(&format!("{start} {other} --dry-run"), &[]).await.expect(&[0]);
        }
    }

    pub(super) async fn reset_by_request(&mut self, to: Reset) {
        const REQUEST: &str = "POST groups/Script/reset";
        let destination = match to {
            Reset::Time(percent) => self.stamp_at(percent).to_string(),
            _ => format!("{to:?}").to_lowercase(),
        };
        let question = json!({"collection": self.expected.name, "to": destination}).to_string();
        let reset = async |run: &mut Self| {
            let answer = run.http(REQUEST, "", question.as_bytes()).await;
            if answer.code == 409 {
                return answer;
            }
            let planned = answer.expect(&[200]).documents();
            run.http(REQUEST, "", json!({"plan": planned[0]["plan"]}).to_string().as_bytes()).await
        };
        self.repeat_reset(Kind::Script, to, reset).await;
    }
}
