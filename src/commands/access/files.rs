//! Reads secrets from files and terminals, and writes them to files that only their owner can read.

use std::{
    fs::{self, File},
    io::{self, BufRead as _, IsTerminal as _, Read as _, Write as _},
    os::{
        fd::AsFd as _,
        unix::fs::{MetadataExt as _, fchown},
    },
    path::Path,
};

use dialoguer::{Password, console::Term};
use prkdb_documents::failure::{Failure, Result};
use prkdb_tls::{ClusterKey, FileError};
use tempfile::NamedTempFile;

use crate::support::session::Session;

/// Longest line with a secret on standard input.
const LINE_BYTES_MAX: u64 = 4096;

pub(super) fn failure(error: &FileError) -> Failure {
    match (error, error.hint()) {
        (FileError::Read(path, why), _) => {
            Failure::io(format_args!("read {}", path.display()), why)
        }
        (_, Some(hint)) => Failure::usage(error.to_string()).hint(hint),
        (_, None) => Failure::usage(error.to_string()),
    }
}

pub(super) fn read(path: &Path) -> Result<String> {
    Ok(prkdb_tls::read_file(path).map_err(|error| failure(&error))?)
}

pub(super) fn read_key(path: &Path) -> Result<ClusterKey> {
    Ok(ClusterKey::read(path).map_err(|error| failure(&error))?)
}

/// Reads one line of standard input, and leaves the rest for the command.
pub(super) fn read_line() -> Result<String> {
    let mut line = String::new();
    // A larger buffer would take bytes from the next reader of the descriptor.
    let read = io::stdin().as_fd().try_clone_to_owned().and_then(|stdin| {
        io::BufReader::with_capacity(1, File::from(stdin)).take(LINE_BYTES_MAX).read_line(&mut line)
    });
    read.map_err(|error| Failure::io("read standard input", &error))?;
    Ok(line.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']).to_owned())
}

/// Asks for a secret on a terminal, without echo; elsewhere reads one line.
pub(super) fn ask(session: &Session, prompt: Password<'_>) -> Result<String> {
    if !io::stdin().is_terminal() {
        return read_line();
    }
    if session.confirmation.is_silent {
        let failure = Failure::usage("cannot prompt for the secret because of --no-input");
        return Err(failure.hint("pipe it to standard input").into());
    }
    let answer = prompt.interact_on(&Term::stderr());
    Ok(answer.map_err(|dialoguer::Error::IO(error)| Failure::io("read the terminal", &error))?)
}

/// Writes a new file with mode 0600.
pub(crate) fn create(path: &Path, content: &(impl AsRef<[u8]> + ?Sized)) -> Result {
    write(path, content.as_ref(), |file| Ok(file.persist_noclobber(path)?))
}

/// Replaces a file in one step, and keeps its owner and mode. A new one has mode 0600.
pub(super) fn replace(path: &Path, text: &str) -> Result {
    let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    write(&path, text.as_bytes(), |file| {
        if let Ok(old) = fs::metadata(&path) {
            fchown(&file, Some(old.uid()), Some(old.gid()))?;
            file.as_file().set_permissions(old.permissions())?;
        }
        Ok(file.persist(&path)?)
    })
}

fn write(
    path: &Path,
    content: &[u8],
    persist: impl FnOnce(NamedTempFile) -> io::Result<File>,
) -> Result {
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let written = File::open(dir).and_then(|opened| {
        let mut file = NamedTempFile::new_in(dir)?;
        file.write_all(content)?;
        file.as_file().sync_all()?;
        persist(file)?;
        opened.sync_all()
    });
    let shown = path.display();
    Ok(written.map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => {
            Failure::file_exists(format!("{shown} exists, and is not overwritten"))
                .hint("specify another file, or remove this one")
        }
        _ => Failure::io(format_args!("write {shown}"), &error),
    })?)
}
