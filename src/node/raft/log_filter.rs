//! Which lines a node logs.

/// The library logs each of its own steps at `info`, and each attempt to reach a node that is down at `warn`.
const LIBRARY: &str = "openraft";
/// Its errors, without the refused changes of members, which their callers repeat or report.
const LIBRARY_ERRORS: &str = "openraft=error,openraft::raft::api::management=off";
/// The client of buckets logs each repeat of a request at `info`.
const BUCKETS: &str = "object_store=warn";

/// Returns the filter for a level: PrkDB's own lines. Those of the libraries below it are logged where the filter names
/// them.
pub fn log_filter(level: Option<&str>) -> String {
    match level.map(str::trim) {
        None | Some("info") => format!("info,{LIBRARY_ERRORS},{BUCKETS}"),
        Some(detailed @ ("debug" | "trace")) => format!("info,prkdb={detailed},{LIBRARY_ERRORS}"),
        Some(other) if other.contains(LIBRARY) => with_crate_names(other),
        Some(other) => format!("{},{LIBRARY_ERRORS}", with_crate_names(other)),
    }
}

/// Makes `prkdb::driver` match the lines of the crate `prkdb_driver`, and likewise for the other parts.
fn with_crate_names(filter: &str) -> String {
    let directives = filter.split(',').flat_map(|directive| {
        let Some(path) = directive.trim_start().strip_prefix("prkdb::") else {
            return vec![directive.to_owned()];
        };
        let mut all = vec![directive.to_owned(), format!("prkdb_{path}")];
        // `serve` is a command whose code is in the crate `prkdb`.
        if let Some(rest) = path.strip_prefix("commands") {
            let rest = rest.strip_prefix("::serve").unwrap_or(rest);
            all.push(format!("prkdb::serve{rest}"));
        }
        all
    });
    directives.collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_level_is_that_of_the_own_lines_unless_others_are_named() {
        for (level, filter) in [
            (None, "info,openraft=error,object_store=warn"),
            (Some("debug"), "info,prkdb=debug,openraft=error"),
            (Some("warn"), "warn,openraft=error"),
            (Some("info,prkdb=trace"), "info,prkdb=trace,openraft=error"),
            (Some("prkdb::driver=debug"), "prkdb::driver=debug,prkdb_driver=debug,openraft=error"),
            (
                Some("prkdb::commands=off"),
                "prkdb::commands=off,prkdb_commands=off,prkdb::serve=off,openraft=error",
            ),
            (Some("debug,openraft=debug"), "debug,openraft=debug"),
        ] {
            assert_eq!(log_filter(level), filter.replace("openraft=error", LIBRARY_ERRORS));
        }
    }
}
