//! The server's side of a login by SCRAM (RFC 5802), without channel binding.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use ring::{digest, hmac, pbkdf2};

use super::{
    Credential, Login, Proof, Users, identify::catch_up, password::ROUNDS, random, unauthenticated,
};
use crate::{Node, limits::names, outcome::Failure};

/// The hash function of a mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScramHash {
    Sha256,
    Sha512,
}

/// What the server stores of a password for one hash function.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct ScramKeys {
    pub(super) stored: Vec<u8>,
    pub(super) server: Vec<u8>,
}

impl ScramHash {
    fn sign(self, key: &[u8], message: &[u8]) -> Vec<u8> {
        let algorithm = if self == Self::Sha256 { hmac::HMAC_SHA256 } else { hmac::HMAC_SHA512 };
        hmac::sign(&hmac::Key::new(algorithm, key), message).as_ref().to_vec()
    }

    fn digest(self, bytes: &[u8]) -> Vec<u8> {
        let algorithm = if self == Self::Sha256 { &digest::SHA256 } else { &digest::SHA512 };
        digest::digest(algorithm, bytes).as_ref().to_vec()
    }

    pub(super) fn keys(self, password: &str, salt: &[u8], rounds: u32) -> ScramKeys {
        let (algorithm, mut salted) = match self {
            Self::Sha256 => (pbkdf2::PBKDF2_HMAC_SHA256, vec![0; digest::SHA256_OUTPUT_LEN]),
            Self::Sha512 => (pbkdf2::PBKDF2_HMAC_SHA512, vec![0; digest::SHA512_OUTPUT_LEN]),
        };
        let rounds = rounds.try_into().unwrap_or(std::num::NonZeroU32::MIN);
        pbkdf2::derive(algorithm, rounds, salt, password.as_bytes(), &mut salted);
        ScramKeys {
            stored: self.digest(&self.sign(&salted, b"Client Key")),
            server: self.sign(&salted, b"Server Key"),
        }
    }
}

/// A login that waits for the client's proof.
#[derive(Clone)]
pub struct Scram {
    hash: ScramHash,
    user: String,
    salt: Vec<u8>,
    /// `None`: the user has no such password. The client learns that only as a wrong proof.
    keys: Option<ScramKeys>,
    /// The beginning of the client's first message, which its second one repeats.
    header: String,
    nonce: String,
    /// The first two messages, which the proofs cover.
    said: String,
}

/// The outcome of an exchange, which [`Users::identify`] turns into a login.
pub struct ScramProof {
    pub(super) user: String,
    hash: ScramHash,
    /// The salt of the password, if the proof is right.
    salt: Option<Vec<u8>>,
}

/// The client's first message.
struct Hello<'a> {
    header: &'a str,
    bare: &'a str,
    user: &'a str,
    nonce: &'a str,
}

impl<'a> Hello<'a> {
    fn parse(message: &'a [u8]) -> Option<Self> {
        let message = str::from_utf8(message).ok()?;
        let (binding, rest) = message.split_once(',')?;
        let (acts_as, bare) = rest.split_once(',')?;
        let mut fields = bare.split(',');
        // No user's name has a character that SCRAM escapes.
        let user = fields.next()?.strip_prefix("n=")?;
        let nonce = fields.next()?.strip_prefix("r=").filter(|nonce| !nonce.is_empty())?;
        let is_valid = matches!(binding, "n" | "y")
            && (acts_as.is_empty() || acts_as.strip_prefix("a=") == Some(user));
        is_valid.then_some(Self { header: message.strip_suffix(bare)?, bare, user, nonce })
    }
}

impl Scram {
    /// Reads the client's first message, and returns the challenge.
    ///
    /// # Errors
    /// `Unauthenticated` for a message that is not SCRAM's, and on a node without users.
    pub async fn begin(
        node: &Node,
        hash: ScramHash,
        message: &[u8],
    ) -> Result<(Self, String), Failure> {
        let hello = Hello::parse(message)
            .ok_or_else(|| unauthenticated("the first message of SCRAM is invalid"))?;
        if node.security().keys().is_none() {
            return Err(unauthenticated(
                "SCRAM needs a stored password, and this node runs without --cluster-key",
            ));
        }
        // Without a leader, the users of this replica count.
        let _newest = Box::pin(catch_up(node)).await;
        let users = node.security().users();
        let password = users.by_name.get(hello.user).and_then(|user| user.row.password.as_ref());
        let (salt, rounds) = match password {
            Some(password) => (password.salt.clone(), password.rounds),
            None => (made_up_salt(&users, hello.user), ROUNDS),
        };
        let keys = password.and_then(|password| password.keys(hash));
        Ok(Self::challenge(
            hash,
            &hello,
            (salt, rounds, keys),
            &BASE64_STANDARD.encode(random::<18>()?),
        ))
    }

    fn challenge(
        hash: ScramHash,
        hello: &Hello<'_>,
        (salt, rounds, keys): (Vec<u8>, u32, Option<ScramKeys>),
        own_nonce: &str,
    ) -> (Self, String) {
        let nonce = format!("{}{own_nonce}", hello.nonce);
        let challenge = format!("r={nonce},s={},i={rounds}", BASE64_STANDARD.encode(&salt));
        let (user, header) = (hello.user.to_owned(), hello.header.to_owned());
        let said = format!("{},{challenge}", hello.bare);
        (Self { hash, user, salt, keys, header, nonce, said }, challenge)
    }

    /// Reads the client's proof. Returns the credential, and the last message, which may only be sent after a login.
    pub fn finish(self, message: &[u8]) -> (Credential, String) {
        let signature = self.verify(message);
        let salt = signature.is_some().then_some(self.salt);
        let last = format!("v={}", BASE64_STANDARD.encode(signature.unwrap_or_default()));
        (Credential::Scram(ScramProof { user: self.user, hash: self.hash, salt }), last)
    }

    /// Returns the server's signature if the client's proof is right.
    fn verify(&self, message: &[u8]) -> Option<Vec<u8>> {
        let (signed, proof) = str::from_utf8(message).ok()?.rsplit_once(",p=")?;
        let mut fields = signed.split(',');
        let header = BASE64_STANDARD.decode(fields.next()?.strip_prefix("c=")?).ok()?;
        // librdkafka before 2.6.1 puts its own nonce in front once more.
        let has_nonce = fields.next()?.strip_prefix("r=")?.ends_with(&self.nonce);
        let (proof, keys) =
            (BASE64_STANDARD.decode(proof).ok()?, self.keys.clone().unwrap_or_default());
        let said = format!("{},{signed}", self.said);
        let signature = self.hash.sign(&keys.stored, said.as_bytes());
        let client_key: Vec<u8> =
            proof.iter().zip(&signature).map(|(one, other)| one ^ other).collect();
        // The time of this comparison can only reveal a part of a hash.
        let is_right =
            proof.len() == signature.len() && self.hash.digest(&client_key) == keys.stored;
        (is_right && has_nonce && header == self.header.as_bytes())
            .then(|| self.hash.sign(&keys.server, said.as_bytes()))
    }
}

/// Returns a salt for a name without a password. Like a real one it is the same each time and on every node, and cannot
/// be computed by the client, which so does not learn which users exist.
fn made_up_salt(users: &Users, name: &str) -> Vec<u8> {
    let secret =
        users.by_name.values().find_map(|user| user.row.password.as_ref()?.keys(ScramHash::Sha256));
    let mut salt = ScramHash::Sha512.sign(&secret.unwrap_or_default().server, name.as_bytes());
    salt.truncate(16);
    salt
}

impl ScramProof {
    pub(super) async fn login(self, node: &Node) -> Result<Login, Failure> {
        let judged = node.security().passwords.delay_if_wrong(self.salt.is_some()).await;
        judged.inspect_err(|_| node.metrics().limit(names::PASSWORD_CHECKS))?;
        let salt = self.salt.ok_or_else(|| {
            unauthenticated(match self.hash {
                ScramHash::Sha256 => "the user or the password is wrong; a token needs the mechanism PLAIN",
                ScramHash::Sha512 => {
                    "the user or the password is wrong; a token needs the mechanism PLAIN, and a password from an \
                     earlier release must be set again: prkdb user password NAME"
                }
            })
        })?;
        Ok(Login {
            name: self.user,
            proof: Proof::Password(salt),
            expires_ms: None,
            issued_ms: None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The example of RFC 7677.
    #[test]
    fn only_the_right_proof_gets_the_signature() {
        const OWN: &str = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
        let salt = BASE64_STANDARD.decode("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap();
        let keys = ScramHash::Sha256.keys("pencil", &salt, 4096);
        let hello = Hello::parse(b"n,,n=user,r=rOprNGfwEbeRWgbNEkqO").unwrap();
        let begin = |keys, own| {
            Scram::challenge(ScramHash::Sha256, &hello, (salt.clone(), 4096, keys), own).0
        };
        let last = format!(
            "c=biws,r=rOprNGfwEbeRWgbNEkqO{OWN},p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="
        );
        let scram = begin(Some(keys.clone()), OWN);
        assert_eq!(
            scram.clone().finish(last.as_bytes()).1,
            "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="
        );
        assert_eq!(
            begin(Some(keys), "another").verify(last.as_bytes()),
            None,
            "a proof is used once"
        );
        assert_eq!(begin(None, OWN).verify(last.as_bytes()), None);
        for at in 0..last.len() {
            let mut wrong = last.clone().into_bytes();
            wrong[at] ^= 4;
            assert_eq!((scram.verify(&wrong), scram.verify(&wrong[..at])), (None, None), "at {at}");
        }
        for wrong in
            ["", "n,,", "p=tls-unique,,n=a,r=b", "n,a=admin,n=a,r=b", "n,,m=x,n=a,r=b", "n,,n=a,r="]
        {
            assert!(Hello::parse(wrong.as_bytes()).is_none(), "{wrong}");
        }
    }
}
