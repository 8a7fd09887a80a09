//! `prkdb completions`: a script for a shell.

use clap_complete::env::Shells;
use prkdb_documents::failure::{Failure, Result};
use prkdb_types::ErrorCode;

use crate::{support::session::Session, tree::cli};

const EXAMPLES: &str = "\
Examples:
  source <(prkdb completions bash)
  source <(prkdb completions bash --dynamic)
  prkdb completions fish > ~/.config/fish/completions/prkdb.fish

With --dynamic, the shell runs prkdb for each completion, and prkdb requests the collection names from the server. \
Load the script at each shell startup instead of saving it, so that it always matches the installed version.";

/// Arguments of `completions`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Shell for which to print the script
    shell: clap_complete::Shell,
    /// Also complete collection and group names by querying the server
    #[arg(long)]
    dynamic: bool,
}

/// Runs `completions`.
///
/// # Errors
/// 13 if it cannot be written.
pub fn run(session: &mut Session, args: &Args) -> Result {
    session.output.refuse_special_formats()?;
    let mut script = Vec::new();
    if args.dynamic {
        let internal =
            |why: String| Failure::of(ErrorCode::Internal, format!("completions: {why}"));
        let name = args.shell.to_string();
        let shells = Shells::builtins();
        let shell = shells.completer(&name).ok_or_else(|| internal(format!("no shell {name}")))?;
        shell
            .write_registration("COMPLETE", "prkdb", "prkdb", "prkdb", &mut script)
            .map_err(|error| internal(error.to_string()))?;
    } else {
        clap_complete::generate(args.shell, &mut cli(), "prkdb", &mut script);
    }
    session.output.bytes(&script)
}
