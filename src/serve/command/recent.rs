//! Keeps the last lines of the log in memory, for `prkdb debug bundle`.

use std::{
    collections::VecDeque,
    fmt::Debug,
    sync::{Mutex, PoisonError},
};

use prkdb_documents::{cell::TimeStyle, escape::without_user_data, object::Object};
use prkdb_storage::clock::{Clock as _, SystemClock};
use tracing::{
    Event, Level, Subscriber,
    field::{Field, Visit},
};
use tracing_subscriber::layer::{Context, Layer};

/// Bytes of the lines that are kept.
const BYTES_MAX: usize = 4 << 20;
/// Bytes of a field's text that are kept, so that one line cannot push out all others.
const FIELD_BYTES_MAX: usize = 4096;

static LINES: Mutex<Lines> = Mutex::new(Lines { all: VecDeque::new(), bytes: 0 });

#[derive(Default)]
struct Lines {
    all: VecDeque<Box<str>>,
    bytes: usize,
}

impl Lines {
    fn push(&mut self, line: String) {
        self.bytes += line.len();
        self.all.push_back(line.into_boxed_str());
        while self.bytes > BYTES_MAX
            && let Some(oldest) = self.all.pop_front()
        {
            self.bytes -= oldest.len();
        }
    }
}

/// Returns the lines that are kept, the oldest first.
pub(super) fn text() -> String {
    LINES.lock().unwrap_or_else(PoisonError::into_inner).all.iter().map(Box::as_ref).collect()
}

/// The layer of the logger that keeps the lines.
pub(super) struct Recent(SystemClock);

impl Recent {
    pub(super) fn new() -> Self {
        Self(SystemClock::new())
    }
}

impl<S: Subscriber> Layer<S> for Recent {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let (level, target) = (*event.metadata().level(), event.metadata().target());
        // The detailed lines of libraries have messages of clients and entries of the log.
        if level > Level::WARN && !target.starts_with("prkdb") {
            return;
        }
        let (mut line, mut fields) = (Object::default(), Fields(Object::default()));
        event.record(&mut fields);
        line.add("timestamp", TimeStyle::Utc.text_in(self.0.wall_ms(), &mut [0; 24]));
        line.add("level", level.as_str()).add("fields", fields.0).add("target", target);
        if let Ok(line) = serde_json::to_string(&line) {
            LINES.lock().unwrap_or_else(PoisonError::into_inner).push(line + "\n");
        }
    }
}

struct Fields(Object);

impl Visit for Fields {
    fn record_u64(&mut self, field: &Field, value: u64) {
        self.0.add(field.name(), value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.0.add(field.name(), value);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.0.add(field.name(), value);
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        let mut text = without_user_data(value);
        text.truncate(text.floor_char_boundary(FIELD_BYTES_MAX));
        self.0.add(field.name(), text);
    }

    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.record_str(field, &format!("{value:?}"));
    }
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::layer::SubscriberExt as _;

    use super::*;

    #[test]
    fn the_oldest_lines_make_room() {
        let mut lines = Lines::default();
        (0..5000).for_each(|number| lines.push(format!("{number:1024}")));
        assert_eq!((lines.bytes, lines.all[0].trim()), (BYTES_MAX, "904"));
    }

    #[test]
    fn a_line_has_no_key_and_no_details_of_libraries() {
        tracing::subscriber::with_default(
            tracing_subscriber::registry().with(Recent::new()),
            || {
                let key = bytes::Bytes::from_static(b"private");
                tracing::debug!(shard = 7, failure = "key \"private\" is wrong", ?key, "kept");
                tracing::info!(target: "library", "private");
            },
        );
        let fields =
            r#"{"failure":"key \"…\" is wrong","key":"b\"…\"","message":"kept","shard":7}"#;
        assert!(text().contains(fields) && !text().contains("private"), "{}", text());
    }
}
