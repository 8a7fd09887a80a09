//! Prints commands that repeat a load with all its options.

use std::ffi::OsString;

use super::{
    args::{Format, InputArgs},
    job::Job,
};
use prkdb_types::shell::quoted;

/// Returns the command line of this process with `--resume`, quoted for a shell.
pub(crate) fn resume_command(job: &Job<'_>) -> String {
    debug_assert!(job.run.checkpoint.is_some(), "--resume requires a checkpoint");
    let words: Vec<OsString> = std::env::args_os().skip(1).collect();
    resuming(&words)
}

/// Returns the command line of this process for reading the output of the command `convert`.
pub(super) fn converted_command(
    convert: &str,
    input: &InputArgs,
    is_json: bool,
    mut format: Option<Format>,
) -> String {
    let mut words: Vec<OsString> = std::env::args_os().skip(1).collect();
    if !input.is_stdin()
        && let Some(file) = words.iter().rposition(|word| word == input.file.as_os_str())
    {
        words.remove(file);
    }
    // A pipe cannot be resumed.
    words.retain(|word| word != "--" && word != "--resume");
    remove_option(&mut words, "--checkpoint");
    if is_json {
        words.retain(|word| word != "--header-row");
        for name in ["--format", "--separator", "--escape", "--key-column", "--value-column"] {
            remove_option(&mut words, name);
        }
        // Without its key, the pasted command would store other records than the user has asked for.
        if let [name] = input.key_column.as_slice()
            && name.parse::<usize>().is_err()
        {
            words.extend(["--key-field".into(), name.into()]);
            format = Some(Format::Jsonl);
        }
    }
    if let Some(format) = format {
        remove_option(&mut words, "--format");
        words.extend(["--format".into(), format.name().into()]);
    }
    if words.iter().any(|word| word == "--sync") {
        // It refuses a pipe.
        let mut file = input.file.clone().into_os_string();
        file.push(".converted");
        return format!("{convert} > {0} && {1} {0}", quoted(&file), line(&words));
    }
    format!("{convert} | {}", line(&words))
}

/// Removes an option and its value.
fn remove_option(words: &mut Vec<OsString>, name: &str) {
    while let Some(at) = words.iter().position(|word| word == name) {
        words.drain(at..words.len().min(at + 2));
    }
    let joined = format!("{name}=");
    words.retain(|word| !word.as_encoded_bytes().starts_with(joined.as_bytes()));
}

fn resuming(words: &[OsString]) -> String {
    line(words.iter().filter(|word| *word != "--resume")) + " --resume"
}

fn line<'a>(words: impl IntoIterator<Item = &'a OsString>) -> String {
    words.into_iter().fold("prkdb".to_owned(), |line, word| line + " " + &quoted(word))
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStringExt as _;

    use super::*;

    #[test]
    fn a_shell_reads_the_words_as_they_were() {
        let word = |bytes: &[u8]| OsString::from_vec(bytes.to_vec());
        let words: Vec<OsString> = [
            &b"batch-put"[..],
            b"it's",
            b"",
            b"--resume",
            b"a\xff'\\b",
            "gr\u{fc}n".as_bytes(),
            b"x\n1",
        ]
        .map(word)
        .to_vec();
        let line = resuming(&words);
        let expected =
            "prkdb batch-put 'it'\\''s' '' $'a\\xff\\'\\\\b' 'gr\u{fc}n' $'x\\x0a1' --resume";
        assert_eq!(line, expected);
        let print = format!("printf '%s|' {}", line.strip_prefix("prkdb ").unwrap());
        let said = std::process::Command::new("bash").args(["-c", &print]).output().unwrap();
        assert_eq!(said.stdout, b"batch-put|it's||a\xff'\\b|gr\xc3\xbcn|x\n1|--resume|");
    }
}
