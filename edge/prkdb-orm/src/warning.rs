//! Warnings about values that a type would lose silently.

use prkdb_types::record::entries::{
    Change, Difference, Entry, Form, Logged, Syntax, is_listed, is_reordering, must_keep,
};
use serde_json::Value as Json;

/// Logs a warning, unless this process has logged it before.
pub(crate) fn warn_once(warning: &str) {
    static LOGGED: Logged = Logged::new();
    if LOGGED.is_new(warning) {
        tracing::warn!("{warning}");
    }
}

/// The end of a warning about a value that is [`Change::Altered`].
pub(crate) const READ_AS_ANOTHER: &str =
    "reads as another value, such as an unknown variant or a rounded number";

fn form_of(json: &str) -> Option<Form> {
    fn convert(value: Json) -> Form {
        match value {
            Json::Null => Form::Null,
            Json::Array(items) => Form::List(items.into_iter().map(convert).collect()),
            Json::Object(members) => {
                let entry = |(name, value): (String, Json)| Entry {
                    key: Json::from(name.as_str()).to_string().into(),
                    name,
                    value: convert(value),
                };
                Form::map(members.into_iter().map(entry).collect())
            }
            // Programs and servers write the same number as 2 or as 2.0.
            scalar => Form::Scalar(scalar.to_string().trim_end_matches(".0").into()),
        }
    }
    serde_json::from_str(json).ok().map(convert)
}

/// Returns the forms of a JSON text and of its re-encoding; `None` if they differ only in their order.
fn forms_of(json: &str, again: &str) -> Option<(Form, Form)> {
    if is_reordering(json.as_bytes(), again.as_bytes()) {
        return None;
    }
    form_of(json).zip(form_of(again))
}

/// Returns the paths of the values that a type has written as `json`, but that are lost in `again`, its re-encoding. The
/// top-level fields in `computed` are never read.
pub(crate) fn unread_paths(json: &str, again: &str, computed: &[&str]) -> Vec<String> {
    let Some((form, again)) = forms_of(json, again) else { return Vec::new() };
    let is_unread = |it: &Difference<'_>| {
        it.is_unread() && !it.path.is_empty() && !is_listed(computed, it.field)
    };
    form.differences(&again).into_iter().filter(is_unread).map(|it| it.path).collect()
}

/// The parts of another program's JSON that are lost if a type reads it and writes it again.
#[derive(Default)]
pub(crate) struct Losses {
    /// The paths of the members that the type ignores.
    pub(crate) erased: Vec<String>,
    /// The top-level members with a value that the type reads as another value.
    pub(crate) altered: Vec<String>,
    /// See [`must_keep`].
    pub(crate) must_keep: bool,
}

impl Losses {
    /// Compares `json` with `again`, its re-encoding. `reencode` reads a text as the type and writes it again.
    pub(crate) fn find(
        json: &str,
        again: &str,
        computed: &[&str],
        reencode: &dyn Fn(&str) -> Option<String>,
    ) -> Self {
        let Some((form, again)) = forms_of(json, again) else { return Self::default() };
        let reencode = |bytes: &[u8]| form_of(&reencode(str::from_utf8(bytes).ok()?)?);
        let mut differences = form.probed_differences(&again, Syntax::Json, &reencode);
        differences.retain(|it| !is_listed(computed, it.field));
        let altered = differences.iter().filter(|it| it.change == Change::Altered);
        Self {
            erased: differences
                .iter()
                .filter(|it| it.is_erased())
                .map(|it| it.path.clone())
                .collect(),
            altered: altered.map(|it| it.field.to_owned()).collect(),
            must_keep: must_keep(&differences),
        }
    }
}
