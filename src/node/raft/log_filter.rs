//! Which lines a node logs.

/// The library logs each of its own steps at `info`, and each attempt to reach a node that is down at `warn`.
const LIBRARY: &str = "openraft";

/// Returns the filter for a level: PrkDB's own lines. Those of the libraries below it are logged where the filter names
/// them.
pub fn log_filter(level: Option<&str>) -> String {
    match level.map(str::trim) {
        None => format!("info,{LIBRARY}=error"),
        Some(detailed @ ("debug" | "trace")) => format!("info,prkdb={detailed},{LIBRARY}=error"),
        Some(other) if other.contains(LIBRARY) => other.to_owned(),
        Some(other) => format!("{other},{LIBRARY}=error"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_level_is_that_of_the_own_lines_unless_others_are_named() {
        for (level, filter) in [
            (None, "info,openraft=error"),
            (Some("debug"), "info,prkdb=debug,openraft=error"),
            (Some("warn"), "warn,openraft=error"),
            (Some("info,prkdb=trace"), "info,prkdb=trace,openraft=error"),
            (Some("debug,openraft=debug"), "debug,openraft=debug"),
        ] {
            assert_eq!(log_filter(level), filter);
        }
    }
}
