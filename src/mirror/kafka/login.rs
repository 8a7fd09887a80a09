//! The client's messages of a login by PLAIN (RFC 4616) or SCRAM (RFC 5802), without channel binding.

use std::num::NonZeroU32;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use ring::{digest, hmac, pbkdf2};

/// The iterations that Kafka allows for SCRAM. With fewer, a false broker could guess the password cheaply.
const ROUNDS: std::ops::RangeInclusive<u32> = 4096..=16_384;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mechanism {
    Plain,
    ScramSha256,
    ScramSha512,
}

impl Mechanism {
    pub(super) const ALL: [Self; 3] = [Self::Plain, Self::ScramSha256, Self::ScramSha512];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::ScramSha256 => "SCRAM-SHA-256",
            Self::ScramSha512 => "SCRAM-SHA-512",
        }
    }
}

/// It has no `Debug`, so that the password cannot be printed by accident.
#[derive(Clone)]
pub(super) struct Login {
    pub(super) mechanism: Mechanism,
    pub(super) user: String,
    pub(super) password: String,
}

/// The broker's first message of SCRAM.
pub(super) struct Challenge<'a> {
    text: &'a str,
    nonce: &'a str,
    salt: Vec<u8>,
    rounds: NonZeroU32,
}

impl<'a> Challenge<'a> {
    /// Returns `None` unless the message is valid, and continues the client's nonce.
    pub(super) fn parse(message: &'a [u8], own_nonce: &str) -> Option<Self> {
        let text = str::from_utf8(message).ok()?;
        let mut fields = text.split(',');
        let nonce =
            fields.next()?.strip_prefix("r=").filter(|nonce| nonce.starts_with(own_nonce))?;
        let salt = BASE64_STANDARD.decode(fields.next()?.strip_prefix("s=")?).ok()?;
        let rounds = fields
            .next()?
            .strip_prefix("i=")?
            .parse()
            .ok()
            .filter(|rounds| ROUNDS.contains(rounds))?;
        Some(Self { text, nonce, salt, rounds: NonZeroU32::new(rounds)? })
    }
}

impl Login {
    pub(super) fn plain_message(&self) -> String {
        format!("\0{}\0{}", self.user, self.password)
    }

    fn scram_name(&self, nonce: &str) -> String {
        format!("n={},r={nonce}", self.user.replace('=', "=3D").replace(',', "=2C"))
    }

    pub(super) fn scram_hello(&self, nonce: &str) -> String {
        format!("n,,{}", self.scram_name(nonce))
    }

    /// Returns the client's proof, and the message by which the broker must prove that it knows the password too. Like Kafka,
    /// it does not normalise the password.
    pub(super) fn scram_proof(&self, nonce: &str, challenge: &Challenge<'_>) -> (String, String) {
        let (derivation, signing) = match self.mechanism {
            Mechanism::ScramSha512 => (pbkdf2::PBKDF2_HMAC_SHA512, hmac::HMAC_SHA512),
            Mechanism::ScramSha256 | Mechanism::Plain => {
                (pbkdf2::PBKDF2_HMAC_SHA256, hmac::HMAC_SHA256)
            }
        };
        let sign = |key: &[u8], message: &str| {
            hmac::sign(&hmac::Key::new(signing, key), message.as_bytes())
        };
        let mut salted = vec![0; signing.digest_algorithm().output_len()];
        pbkdf2::derive(
            derivation,
            challenge.rounds,
            &challenge.salt,
            self.password.as_bytes(),
            &mut salted,
        );
        let unproven = format!("c=biws,r={}", challenge.nonce);
        let exchanged = format!("{},{},{unproven}", self.scram_name(nonce), challenge.text);
        let key = sign(&salted, "Client Key");
        let signature =
            sign(digest::digest(signing.digest_algorithm(), key.as_ref()).as_ref(), &exchanged);
        let proof: Vec<u8> = key
            .as_ref()
            .iter()
            .zip(signature.as_ref())
            .map(|(key, signature)| key ^ signature)
            .collect();
        let verifier = sign(sign(&salted, "Server Key").as_ref(), &exchanged);
        (
            format!("{unproven},p={}", BASE64_STANDARD.encode(proof)),
            format!("v={}", BASE64_STANDARD.encode(verifier)),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NONCE: &str = "rOprNGfwEbeRWgbNEkqO";
    const CHALLENGE: &str =
        "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096";

    /// The values are those of section 3 of RFC 7677.
    #[test]
    fn scram_computes_the_example_of_its_standard() {
        let login = Login {
            mechanism: Mechanism::ScramSha256,
            user: "user".to_owned(),
            password: "pencil".to_owned(),
        };
        assert_eq!(login.scram_hello(NONCE), "n,,n=user,r=rOprNGfwEbeRWgbNEkqO");
        let (proof, verifier) =
            login.scram_proof(NONCE, &Challenge::parse(CHALLENGE.as_bytes(), NONCE).unwrap());
        assert!(proof.ends_with("$k0,p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="), "{proof}");
        assert_eq!(verifier, "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
        assert_eq!(
            Login { user: "a=b,c".to_owned(), ..login }.scram_hello("1"),
            "n,,n=a=3Db=2Cc,r=1"
        );
    }

    #[test]
    fn challenge_with_another_nonce_or_unusual_iterations_is_refused() {
        assert!(Challenge::parse(CHALLENGE.as_bytes(), "other").is_none());
        for rounds in ["0", "4095", "16385", "x"] {
            assert!(
                Challenge::parse(CHALLENGE.replace("4096", rounds).as_bytes(), NONCE).is_none()
            );
        }
    }
}
