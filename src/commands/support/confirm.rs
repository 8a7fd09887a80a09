//! Confirmations.
//!
//! A command whose effect can be undone asks on a terminal, and continues without one. A destructive command needs an
//! answer or `--yes`. A severe one needs the name of its object again. Questions are printed to stderr, and any
//! answer but a clear yes means no.

use std::io::{self, IsTerminal as _};

use dialoguer::{Confirm, Input, console::Term};
use prkdb_documents::failure::{Failure, Result};

use crate::support::{config::ConfirmPolicy, interrupt};

/// How questions are answered.
#[derive(Clone, Debug)]
pub struct Confirmation {
    /// `--yes`. An invalid `PRKDB_YES` is an error only when a confirmation is needed.
    pub is_yes: std::result::Result<bool, Failure>,
    /// `--no-input`.
    pub is_silent: bool,
    /// When commands whose effect can be undone ask.
    pub policy: ConfirmPolicy,
    /// Name of the profile if it is protected; shown in the question.
    pub protected_profile: Option<String>,
}

impl Confirmation {
    /// Asks before a change that can be undone, as the policy says: by default only on a terminal.
    ///
    /// # Errors
    /// As [`Self::destructive`].
    pub fn reversible(&self, what: &str) -> Result {
        match self.policy {
            ConfirmPolicy::Tty if self.can_ask() => self.destructive(what),
            _ => self.routine(what),
        }
    }

    /// Asks before routine maintenance, only under the policy `always`.
    ///
    /// # Errors
    /// As [`Self::destructive`].
    pub fn routine(&self, what: &str) -> Result {
        if self.policy == ConfirmPolicy::Always { self.destructive(what) } else { Ok(()) }
    }

    /// Asks before a destructive change, such as deleting many keys.
    ///
    /// # Errors
    /// Exit 9 if the answer is no, or without a terminal and `--yes`; exit 2 if `PRKDB_YES` is invalid.
    pub fn destructive(&self, what: &str) -> Result {
        if self.is_yes.clone().map_err(|failure| failure.context(format!("refusing to {what}")))? {
            return Ok(());
        }
        if !self.can_ask() {
            return Err(self.refusal(what, "--yes").into());
        }
        let answer = Confirm::new()
            .with_prompt(self.prompt(&format!("{what}?")))
            .default(false)
            .interact_on_opt(&Term::stderr());
        match answer {
            Ok(Some(true)) => Ok(()),
            Ok(_) => Err(Failure::not_confirmed(format!("{what}: not confirmed")).into()),
            Err(error) => Err(unanswered(what, error)),
        }
    }

    /// As [`Self::destructive`], for a plan that `--confirm` can confirm with its code.
    ///
    /// # Errors
    /// The same; exit 9 if another code is given without `--yes`.
    pub fn plan(&self, what: &str, code: &str, given: Option<&str>) -> Result {
        match (given, &self.is_yes) {
            (Some(given), _) if given == code => Ok(()),
            (Some(given), Ok(false)) => {
                let message = format!("refusing to {what}: '{given}' is not the code of this plan");
                let hint = format!("review the plan, and pass --confirm {code}");
                Err(Failure::not_confirmed(message).hint(hint).into())
            }
            (None, Ok(false)) if !self.can_ask() => Err(self
                .refusal(what, &format!("--confirm {code} for this plan, or --yes for any plan"))
                .into()),
            _ => self.destructive(what),
        }
    }

    /// Asks for the name of the object before a severe change, unless `--confirm` has it.
    ///
    /// # Errors
    /// Exit 9 if the name is different, or without a terminal and `--confirm`.
    pub fn severe(&self, what: &str, name: &str, given: Option<&str>) -> Result {
        let separator = if name.starts_with('-') { '=' } else { ' ' };
        let flag = format!("--confirm{separator}{}", prkdb_types::shell::quoted(name.as_ref()));
        if let Some(given) = given {
            if given == name {
                return Ok(());
            }
            let message = format!("refusing to {what}: --confirm '{given}' does not match");
            return Err(Failure::not_confirmed(message).hint(format!("pass {flag}")).into());
        }
        if !self.can_ask() {
            return Err(self.refusal(what, &flag).into());
        }
        let answer: dialoguer::Result<String> = Input::new()
            .with_prompt(self.prompt(&format!("{what}: type its name to confirm")))
            .allow_empty(true)
            .interact_text_on(&Term::stderr());
        match answer {
            Ok(answer) if answer == name => Ok(()),
            Ok(_) => Err(Failure::not_confirmed(format!("{what}: not confirmed")).into()),
            Err(error) => Err(unanswered(what, error)),
        }
    }

    fn can_ask(&self) -> bool {
        !self.is_silent && io::stdin().is_terminal() && io::stderr().is_terminal()
    }

    fn refusal(&self, what: &str, flag: &str) -> Failure {
        let why = if self.is_silent { "--no-input" } else { "stdin is not a terminal" };
        Failure::not_confirmed(format!("refusing to {what} without confirmation ({why})"))
            .hint(format!("pass {flag}"))
    }

    fn prompt(&self, question: &str) -> String {
        match &self.protected_profile {
            Some(profile) => format!("[{profile}] {question}"),
            None => question.to_owned(),
        }
    }
}

/// Returns the result without an answer: no at the end of the input, an interrupt after Ctrl-C.
fn unanswered(
    what: &str,
    dialoguer::Error::IO(error): dialoguer::Error,
) -> prkdb_documents::failure::Stop {
    if error.kind() == io::ErrorKind::Interrupted {
        let _failed = Term::stderr().show_cursor();
        // An error of the system means that a signal has arrived, and not the character.
        if error.raw_os_error().is_none() {
            interrupt::send_to_foreground();
        }
        return Failure::interrupted(
            prkdb_documents::exit::INTERRUPTED,
            format!("{what}: interrupted"),
        )
        .into();
    }
    Failure::not_confirmed(format!("{what}: not confirmed")).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use prkdb_documents::failure::Stop;

    fn silent(is_yes: bool) -> Confirmation {
        Confirmation {
            is_yes: Ok(is_yes),
            is_silent: true,
            policy: ConfirmPolicy::Tty,
            protected_profile: None,
        }
    }

    fn exit_and_hint(result: Result) -> (u8, String) {
        let Err(Stop::Failed(failure)) = result else { panic!("confirmed") };
        (failure.exit(), failure.hint_text().unwrap_or_default())
    }

    #[test]
    fn a_destructive_command_needs_yes() {
        assert!(silent(true).destructive("delete 3 keys").is_ok());
        let refused = exit_and_hint(silent(false).destructive("delete 3 keys"));
        assert_eq!(refused, (9, "pass --yes".into()));
    }

    #[test]
    fn yes_is_not_enough_for_a_severe_command() {
        let what = "drop collection 'orders'";
        let expected = (9, "pass --confirm orders".to_owned());
        assert_eq!(exit_and_hint(silent(true).severe(what, "orders", None)), expected);
        assert_eq!(exit_and_hint(silent(true).severe(what, "orders", Some("order"))), expected);
        assert!(silent(false).severe(what, "orders", Some("orders")).is_ok());
    }
}
