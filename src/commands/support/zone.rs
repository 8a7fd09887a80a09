//! Checks that this machine knows its local time zone. The library for times silently uses UTC otherwise.

use std::{
    env, fs,
    path::{Path, PathBuf},
};

/// Directories with files of time zones.
const FILES: [&str; 4] =
    ["/usr/share/zoneinfo", "/share/zoneinfo", "/etc/zoneinfo", "/usr/share/lib/zoneinfo"];
/// First bytes of such a file.
const MAGIC: &[u8] = b"TZif";

/// Checks the time zone that `TZ` names, or else that of the machine.
///
/// # Errors
/// Which zone is unknown, and what to do.
pub(crate) fn check_local() -> Result<(), String> {
    let Some(named) = env::var_os("TZ") else {
        let link = Path::new("/etc/localtime");
        let is_missing = fs::symlink_metadata(link).is_ok() && !is_zone(link);
        return if is_missing {
            Err("/etc/localtime does not point to a time zone: install the time zone database (tzdata)"
                .to_owned())
        } else {
            Ok(())
        };
    };
    let named = named.to_string_lossy();
    let is_known = named.is_empty()
        || named == "localtime" && is_zone(Path::new("/etc/localtime"))
        || files(named.strip_prefix(':').unwrap_or(&named)).iter().any(|path| is_zone(path))
        || is_rule(&named);
    if is_known {
        return Ok(());
    }
    let has_files = FILES.iter().any(|directory| Path::new(directory).is_dir());
    let why = if has_files {
        "write a name such as Europe/Berlin"
    } else {
        "this machine has no time zone database (tzdata); a rule such as CET-1CEST,M3.5.0,M10.5.0/3 works without it"
    };
    Err(format!("unknown time zone in TZ: '{named}'; {why}"))
}

fn files(name: &str) -> Vec<PathBuf> {
    // `join` replaces the directory by a name that is an absolute path.
    FILES.iter().map(|directory| Path::new(directory).join(name)).collect()
}

fn is_zone(path: &Path) -> bool {
    fs::read(path).is_ok_and(|bytes| bytes.starts_with(MAGIC))
}

/// Returns whether a text is a POSIX rule, such as `CET-1CEST,M3.5.0,M10.5.0/3` or `<+05>-5`.
fn is_rule(text: &str) -> bool {
    // Without directories, the library reads no file of that name.
    let settings = tz::TimeZoneSettings::new(&[], |_| Err("no files".into()));
    let Ok(zone) = settings.parse_posix_tz(text) else { return false };
    // The library for times uses UTC for a shorter name, and may panic at an offset of a day.
    zone.as_ref().local_time_types().iter().all(|time| {
        time.time_zone_designation().len() >= 3
            && chrono::FixedOffset::east_opt(time.ut_offset()).is_some()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_are_told_from_names_that_nobody_knows() {
        for rule in [
            "CET-1CEST,M3.5.0,M10.5.0/3",
            "EST5EDT,M3.2.0,M11.1.0",
            "<+0545>-5:45",
            "UTC0",
            "AEST-10AEDT,J91/2:00:00,300",
        ] {
            assert!(is_rule(rule), "{rule}");
        }
        for other in
            ["Europe/Berln", "Berlin", "EST5EDT", "CET-1CEST,M3.5.0", "UTC+99", "", "5", "X1"]
        {
            assert!(!is_rule(other), "{other}");
        }
        for a_day in ["AAA-24", "AAA24:30", "AAA-23BBB,M3.5.0,M10.5.0"] {
            assert!(!is_rule(a_day), "{a_day}");
        }
    }
}
