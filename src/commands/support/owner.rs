//! Compares the owners of files with the user of the node, because operators run commands as root and the node does not.

use std::{
    fmt, fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use prkdb_types::shell::quoted;

use super::stderr::Stderr;

/// A user of this machine. It is displayed by its name, or by its ID if `/etc/passwd` does not list it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct User(u32);

const ROOT: User = User(0);

impl User {
    fn of_process() -> Self {
        Self(rustix::process::geteuid().as_raw())
    }

    fn owning(path: &Path) -> Option<Self> {
        fs::metadata(path).ok().map(|it| Self(it.uid()))
    }
}

impl fmt::Display for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (id, users) = (self.0.to_string(), fs::read_to_string("/etc/passwd"));
        let line =
            users.iter().flat_map(|it| it.lines()).find(|it| it.split(':').nth(2) == Some(&id));
        f.write_str(line.and_then(|it| it.split(':').next()).unwrap_or(&id))
    }
}

/// Files that the node's user may be unable to open.
#[derive(Debug)]
pub struct Mismatch {
    /// Which files belong to whom.
    pub found: String,
    /// How to correct that.
    pub hint: String,
}

impl fmt::Display for Mismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.found, self.hint)
    }
}

fn chown(user: User, dir: &Path) -> String {
    format!("chown -R {user} {}", quoted(dir.as_os_str()))
}

/// Returns the owner of a data directory, or of its parent if the directory is missing or belongs to root.
fn node_user(dir: &Path) -> Option<(PathBuf, User)> {
    let dir = std::path::absolute(dir).ok()?;
    let other = |path: &Path| Some((path.to_owned(), User::owning(path).filter(|it| *it != ROOT)?));
    dir.ancestors().take(2).find_map(other)
}

/// Checks whether this process would create files in a data directory that belongs to another user.
pub fn new_files(dir: &Path) -> Option<Mismatch> {
    let own = User::of_process();
    let (place, user) = node_user(dir)?;
    (user != own).then(|| Mismatch {
        found: format!("{} belongs to user {user}, but new files belong to {own}", place.display()),
        hint: format!("if the node runs as {user}, run this afterwards: {}", chown(user, dir)),
    })
}

/// Prints the result of [`new_files`] as a warning.
pub(crate) fn warn_of_new_files(stderr: Stderr, dir: &Path) {
    if let Some(mismatch) = new_files(dir) {
        stderr.warning(&mismatch.to_string());
    }
}

/// Checks whether root has left files in a data directory that belongs to another user.
pub fn files_of_root(dir: &Path) -> Option<Mismatch> {
    let (place, user) = node_user(dir)?;
    let (file, place) = (first_of_root(dir)?, place.display());
    Some(Mismatch {
        found: format!("{} belongs to root, but {place} belongs to user {user}", file.display()),
        hint: format!("if the node runs as {user}, run: {}", chown(user, dir)),
    })
}

fn first_of_root(path: &Path) -> Option<PathBuf> {
    if User::owning(path)? == ROOT {
        return Some(path.to_owned());
    }
    let entries = fs::read_dir(path).ok()?.flatten();
    // A file system has `lost+found` at its top, and a link may lead in a circle.
    let is_checked = |it: &fs::DirEntry| it.file_name() != "lost+found" && !it.path().is_symlink();
    entries.filter(is_checked).find_map(|entry| first_of_root(&entry.path()))
}

/// Returns the hint for a node that is not permitted to use a path.
pub fn denied(path: &Path, data_dir: &Path) -> Option<String> {
    let path = std::path::absolute(path).ok()?;
    // A file cannot be examined if one of its directories is closed.
    let (closed, owner) = path.ancestors().find_map(|it| Some((it, User::owning(it)?)))?;
    let own = User::of_process();
    let data_dir = std::path::absolute(data_dir).ok();
    let remedy = match data_dir.filter(|dir| closed.starts_with(dir)) {
        Some(dir) => format!("run: {}", chown(own, &dir)),
        // A container's host knows the user only by its ID.
        None if closed == path => format!("run: chown {} {}", own.0, quoted(path.as_os_str())),
        None if ["/home", "/root"].iter().any(|it| closed.starts_with(it)) => {
            "choose a path outside /home and /root, which the systemd unit hides".to_owned()
        }
        None => "give that user access, or choose another path".to_owned(),
    };
    let closed = closed.display();
    (owner != own)
        .then(|| format!("{closed} belongs to user {owner}, but the node runs as {own}; {remedy}"))
}
