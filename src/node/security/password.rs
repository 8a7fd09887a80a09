//! Passwords, stored as verifiers of SCRAM-SHA-256 and SCRAM-SHA-512 (RFC 5802).

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use prkdb_types::ErrorCode;
use ring::hmac;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{sleep, timeout},
};

use super::{
    lock, random,
    scram::{ScramHash, ScramKeys},
};
use crate::{limits::names, outcome::Failure};

/// The most that Kafka's clients accept.
pub(super) const ROUNDS: u32 = 16_384;
/// Passwords that are hashed at the same time.
const CHECKS_MAX: usize = 8;
/// A check waits this long for its turn.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// A wrong password keeps its turn this long. That bounds the guesses in a second, and the node's work for them.
const PENALTY: Duration = Duration::from_millis(500);

/// The stored form of a password.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Verifier {
    #[prost(bytes = "vec", tag = "1")]
    pub(super) salt: Vec<u8>,
    #[prost(uint32, tag = "2")]
    pub rounds: u32,
    #[prost(bytes = "vec", tag = "3")]
    stored_key: Vec<u8>,
    #[prost(bytes = "vec", tag = "4")]
    server_key: Vec<u8>,
    /// The same for SHA-512; empty in a password that an earlier release has stored.
    #[prost(bytes = "vec", tag = "5")]
    stored_key_512: Vec<u8>,
    #[prost(bytes = "vec", tag = "6")]
    server_key_512: Vec<u8>,
}

impl Verifier {
    fn derive(password: &str, salt: Vec<u8>, rounds: u32) -> Self {
        let ScramKeys { stored: stored_key, server: server_key } =
            ScramHash::Sha256.keys(password, &salt, rounds);
        let ScramKeys { stored: stored_key_512, server: server_key_512 } =
            ScramHash::Sha512.keys(password, &salt, rounds);
        Self { salt, rounds, stored_key, server_key, stored_key_512, server_key_512 }
    }

    fn is_of(&self, password: &str) -> bool {
        Some(ScramHash::Sha256.keys(password, &self.salt, self.rounds))
            == self.keys(ScramHash::Sha256)
    }

    pub(super) fn keys(&self, hash: ScramHash) -> Option<ScramKeys> {
        let (stored, server) = match hash {
            ScramHash::Sha256 => (&self.stored_key, &self.server_key),
            ScramHash::Sha512 => (&self.stored_key_512, &self.server_key_512),
        };
        (!stored.is_empty()).then(|| ScramKeys { stored: stored.clone(), server: server.clone() })
    }

    /// Returns whether the password can be used with a mechanism of SCRAM.
    pub fn offers(&self, hash: ScramHash) -> bool {
        self.keys(hash).is_some()
    }
}

/// Hashes passwords, a few at a time, and remembers the right ones.
#[derive(Debug)]
pub struct Passwords {
    turns: Arc<Semaphore>,
    /// By user: a random key, and the keyed hash of the salt and the right password.
    remembered: Mutex<BTreeMap<String, (hmac::Key, hmac::Tag)>>,
}

impl Default for Passwords {
    fn default() -> Self {
        Self { turns: Arc::new(Semaphore::new(CHECKS_MAX)), remembered: Mutex::default() }
    }
}

impl Passwords {
    /// Returns the stored form of a new password.
    ///
    /// # Errors
    /// [`ErrorCode::Overloaded`].
    pub async fn hash(&self, password: &str) -> Result<Verifier, Failure> {
        let _turn = self.turn().await?;
        derive(password.to_owned(), random::<16>()?.to_vec(), ROUNDS).await
    }

    /// Returns whether a password is right. The answer takes equally long for a user who has none.
    pub(super) async fn check(
        &self,
        user: &str,
        stored: Option<&Verifier>,
        password: &str,
    ) -> Result<bool, Failure> {
        // Also for a remembered password: otherwise a quick answer would distinguish a right guess from the wrong ones.
        let turn = self.turn().await?;
        let stored = stored.cloned().unwrap_or(Verifier { rounds: ROUNDS, ..Verifier::default() });
        let salted = [stored.salt.as_slice(), password.as_bytes()].concat();
        if let Some((key, tag)) = lock(&self.remembered).get(user)
            && !stored.salt.is_empty()
            && hmac::verify(key, &salted, tag.as_ref()).is_ok()
        {
            return Ok(true);
        }
        let password = password.to_owned();
        // A task of its own, so that a caller cannot skip the penalty by hanging up.
        let checked = tokio::spawn(async move {
            let is_right =
                tokio::task::spawn_blocking(move || stored.is_of(&password)).await.unwrap_or(false);
            if !is_right {
                sleep(PENALTY).await;
            }
            drop(turn);
            is_right
        });
        let is_right = checked.await.unwrap_or(false);
        if is_right {
            let key = hmac::Key::new(hmac::HMAC_SHA256, &random::<32>()?);
            let tag = hmac::sign(&key, &salted);
            lock(&self.remembered).insert(user.to_owned(), (key, tag));
        }
        Ok(is_right)
    }

    /// Gives a proof of SCRAM the same turn and the same penalty as a password, so that guesses are as slow.
    pub(super) async fn delay_if_wrong(&self, is_right: bool) -> Result<(), Failure> {
        let turn = self.turn().await?;
        if !is_right {
            let penalty = tokio::spawn(async move {
                sleep(PENALTY).await;
                drop(turn);
            });
            let _served = penalty.await;
        }
        Ok(())
    }

    async fn turn(&self) -> Result<OwnedSemaphorePermit, Failure> {
        let turn = timeout(WAIT_MAX, Arc::clone(&self.turns).acquire_owned()).await;
        turn.ok().and_then(Result::ok).ok_or_else(|| {
            let limit = names::PASSWORD_CHECKS;
            let message = format!("{CHECKS_MAX} passwords are being checked already ({limit})");
            Failure::new(ErrorCode::Overloaded, message).with_hint("try again, or use a token")
        })
    }
}

async fn derive(password: String, salt: Vec<u8>, rounds: u32) -> Result<Verifier, Failure> {
    let derived = tokio::task::spawn_blocking(move || Verifier::derive(&password, salt, rounds));
    derived.await.map_err(|_| Failure::new(ErrorCode::Stopping, "the node is stopping"))
}

#[cfg(test)]
mod tests {
    use base64::{Engine as _, prelude::BASE64_STANDARD};

    use super::*;

    #[test]
    fn the_stored_key_is_that_of_scram_sha_256() {
        let salt = BASE64_STANDARD.decode("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap();
        let stored = BASE64_STANDARD.encode(Verifier::derive("pencil", salt, 4096).stored_key);
        assert_eq!(stored, "WG5d8oPm3OtcPnkdi4Uo7BkeZkBFzpcXkuLmtbsT4qY=");
    }

    #[tokio::test]
    async fn a_remembered_password_ends_with_its_row_and_guesses_have_a_limit() {
        let passwords = Passwords::default();
        let (old, new) =
            (passwords.hash("old").await.unwrap(), passwords.hash("new").await.unwrap());
        for (stored, is_right) in
            [(Some(&old), true), (Some(&old), true), (Some(&new), false), (None, false)]
        {
            assert_eq!(passwords.check("ann", stored, "old").await, Ok(is_right));
        }
        let guesses = (0..100).map(|_| passwords.check("ann", Some(&new), "guess"));
        let answers = futures_util::future::join_all(guesses).await;
        let refused: Vec<Failure> = answers.into_iter().filter_map(Result::err).collect();
        assert!(refused.len() >= 50 && refused[0].message.contains("(password-checks)"));
    }
}
