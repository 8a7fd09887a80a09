//! Warnings about values that a type would lose silently.

use prkdb_types::record::entries::{Form, Logged, Writer, is_reordering};
use serde_json::Value as Json;

/// Logs a warning, unless this process has logged it before.
pub(crate) fn warn_once(warning: &str) {
    static LOGGED: Logged = Logged::new();
    if LOGGED.is_new(warning) {
        tracing::warn!("{warning}");
    }
}

/// Returns the form of a JSON text, which is empty if the text is invalid.
fn form_of(json: &str) -> Form {
    fn add(form: &mut Form, path: &str, value: Json) {
        match value {
            Json::Null => {}
            Json::Array(items) => items.into_iter().for_each(|item| add(form, path, item)),
            Json::Object(entries) => {
                entries.into_iter().for_each(|(name, it)| add(form, &Form::path(path, &name), it));
            }
            scalar => form.add(path, scalar.to_string().into()),
        }
    }
    let mut form = Form::default();
    add(&mut form, "", serde_json::from_str(json).unwrap_or_default());
    form
}

/// Returns the paths of the values in `json` that are lost in `again`, its re-encoding. See [`Form::lost_in`].
pub(crate) fn lost_entries(
    json: &str,
    again: &str,
    writer: Writer,
    computed: &[&str],
) -> Vec<String> {
    if is_reordering(json.as_bytes(), again.as_bytes()) {
        return Vec::new();
    }
    let form = form_of(json);
    // A scalar without a name, such as a rounded number, is not an entry.
    let paths =
        form.lost_in(&form_of(again), writer, computed).into_iter().filter(|it| !it.is_empty());
    paths.map(str::to_owned).collect()
}
