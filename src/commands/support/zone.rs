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
    let mut parts = text.trim().split(',');
    let zones = parts.next().unwrap_or_default();
    let Some(rest) = after_name(zones).and_then(|rest| after_time(rest, 24)) else {
        return false;
    };
    let days: Vec<&str> = parts.collect();
    if rest.is_empty() {
        return days.is_empty();
    }
    let is_summer =
        after_name(rest).is_some_and(|rest| rest.is_empty() || after_time(rest, 24) == Some(""));
    is_summer && days.len() == 2 && days.into_iter().all(is_day)
}

fn after_name(text: &str) -> Option<&str> {
    if let Some(quoted) = text.strip_prefix('<') {
        let (name, rest) = quoted.split_once('>')?;
        let is_name =
            !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "+-".contains(c));
        return is_name.then_some(rest);
    }
    let end = text.find(|c: char| !c.is_ascii_alphabetic()).unwrap_or(text.len());
    (end >= 3).then(|| text.get(end..))?
}

/// Returns the text after a time: hours, or hours, minutes and seconds.
fn after_time(text: &str, hours_max: u32) -> Option<&str> {
    let text = text.strip_prefix(['+', '-']).unwrap_or(text);
    let end = text.find(|c: char| !c.is_ascii_digit() && c != ':').unwrap_or(text.len());
    let (time, rest) = text.split_at_checked(end)?;
    let numbers: Vec<u32> = time.split(':').map(|part| part.parse().ok()).collect::<Option<_>>()?;
    let (hours, smaller) = numbers.split_first()?;
    let is_time =
        *hours <= hours_max && smaller.len() <= 2 && smaller.iter().all(|part| *part < 60);
    is_time.then_some(rest)
}

/// Returns whether a text is a day, with an optional time, at which the clock changes.
fn is_day(text: &str) -> bool {
    let (day, time) = text.split_once('/').unwrap_or((text, "2"));
    let within = |text: &str, from: u32, to: u32| {
        text.parse::<u32>().is_ok_and(|number| (from..=to).contains(&number))
    };
    let is_day = match day.split_at_checked(1) {
        Some(("M", rest)) => match rest.split('.').collect::<Vec<_>>().as_slice() {
            [month, week, day] => within(month, 1, 12) && within(week, 1, 5) && within(day, 0, 6),
            _ => false,
        },
        Some(("J", rest)) => within(rest, 1, 365),
        _ => within(day, 0, 365),
    };
    is_day && after_time(time, 24) == Some("")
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
    }
}
