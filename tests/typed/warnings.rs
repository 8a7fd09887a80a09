//! Collects the warnings that the libraries log, in all tests of the process.

use std::{
    fmt::Debug,
    sync::{Mutex, Once},
};

use tracing::{Event, Id, Level, Metadata, Subscriber, field::Field, span};

static LOGGED: Mutex<Vec<String>> = Mutex::new(Vec::new());

struct Collector;

impl Subscriber for Collector {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && *metadata.level() == Level::WARN
    }

    fn event(&self, event: &Event<'_>) {
        event.record(&mut |_: &Field, value: &dyn Debug| {
            LOGGED.lock().unwrap().push(format!("{value:?}"));
        });
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

/// Starts to collect warnings.
pub(crate) fn collect() {
    static START: Once = Once::new();
    START.call_once(|| tracing::subscriber::set_global_default(Collector).unwrap());
}

/// Returns the field that each warning about a type reports, in alphabetical order.
pub(crate) fn fields_of<T>() -> Vec<String> {
    let name = std::any::type_name::<T>();
    let is_about = |text: &&String| text.split(' ').any(|word| word.trim_end_matches(':') == name);
    let field = |text: &String| text.split('`').nth(1).unwrap().to_owned();
    let mut fields: Vec<_> = LOGGED.lock().unwrap().iter().filter(is_about).map(field).collect();
    fields.sort();
    fields
}
