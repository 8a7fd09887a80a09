//! A model of sessions: random sign-ins, renewals, password changes, revocations and elections on three nodes.

use std::{collections::BTreeSet, thread};

use prkdb_testkit::{Rng, sweep, wait_until};

use super::ADMIN;
use crate::nodes::Cluster;

/// A password, a token or a session of the user `ann`.
#[derive(Clone)]
struct Credential {
    secret: String,
    /// The secret of the password or token with which it ends.
    root: String,
}

impl Credential {
    fn independent(secret: String) -> Self {
        Self { root: secret.clone(), secret }
    }

    fn token_id(&self) -> Option<&str> {
        self.secret.strip_prefix("prk_")?.get(..8)
    }

    fn call(&self, cluster: &Cluster, node: usize, method: &str) -> (u16, serde_json::Value) {
        cluster.api(node, "session", &["-X", method, "-u", &format!("ann:{}", self.secret)])
    }

    /// Returns a new session, or `None` if the credential has ended.
    fn sign_in(&self, cluster: &Cluster, node: usize) -> Option<Self> {
        let mut response = Default::default();
        // A busy node may not have confirmed its users with the leader in time.
        wait_until("the node decides", || {
            response = self.call(cluster, node, "POST");
            response.0 != 503
        });
        let (status, document) = response;
        assert!(matches!(status, 200 | 401), "{document}");
        Some(Self { secret: document.get("token")?.as_str()?.to_owned(), root: self.root.clone() })
    }
}

fn new_password(cluster: &Cluster, step: usize) -> Credential {
    let password = format!("password-{step}");
    let (code, _, stderr) = cluster.run(ADMIN, "user password ann", &password);
    assert_eq!(code, 0, "{stderr}");
    assert!(stderr.contains("prkdb token list --user ann"), "{stderr}");
    Credential::independent(password)
}

fn new_token(cluster: &Cluster) -> Credential {
    Credential::independent(cluster.ok(ADMIN, "token create --user ann --note session"))
}

/// Ends a credential. A password or a token gets a successor.
fn end(cluster: &Cluster, credential: &Credential, step: usize) -> Option<Credential> {
    let Some(id) = credential.token_id() else { return Some(new_password(cluster, step)) };
    cluster.ok(ADMIN, &format!("token revoke {id}"));
    (credential.root == credential.secret).then(|| new_token(cluster))
}

// A sign-out revoked a permanent token, and so stopped every program that used it.
#[test]
fn sign_out_ends_only_a_session() {
    let cluster = Cluster::secured(1);
    cluster.ok(ADMIN, "user create ann --role monitor --no-token");
    let token = new_token(&cluster);
    let session = token.sign_in(&cluster, 0).unwrap();
    let (status, refusal) = token.call(&cluster, 0, "DELETE");
    assert!(status == 400 && refusal.to_string().contains("prkdb token revoke"), "{refusal}");
    assert_eq!(session.call(&cluster, 0, "DELETE").0, 200);
    wait_until("the session has ended", || session.call(&cluster, 0, "GET").0 == 401);
    assert_eq!(token.call(&cluster, 0, "GET").0, 200);
}

// Sessions used to be independent tokens.
#[test]
fn stored_sessions_are_exactly_those_whose_parent_exists() {
    let cluster = Cluster::secured(3);
    cluster.ok(ADMIN, "user create ann --role admin --no-token");
    let mut valid = vec![new_password(&cluster, 0), new_token(&cluster)];
    cluster.ok(ADMIN, "collection create second");
    wait_until("every node has the feature level of sessions and cursors", || {
        let options = ["-u", "ann:password-0"];
        (0..3).all(|node| {
            cluster.curl(node, "http", "/v1/collections?limit=1", &options).contains("\"c1.")
        })
    });
    let mut rng = Rng::from_env();
    for step in 1..=sweep(200) {
        let node = rng.below(3);
        let chosen = valid[rng.below(valid.len())].clone();
        match rng.below(10) {
            0 => drop(cluster.ok(ADMIN, &format!("leader transfer --to {}", node + 1))),
            1..=3 => {
                thread::scope(|scope| {
                    let overlapping = scope.spawn(|| chosen.sign_in(&cluster, node));
                    valid.extend(end(&cluster, &chosen, step));
                    valid.extend(overlapping.join().unwrap());
                });
                let has_ended =
                    |it: &mut Credential| [&it.root, &it.secret].contains(&&chosen.secret);
                for ended in valid.extract_if(.., has_ended) {
                    wait_until("the node refuses it", || {
                        ended.call(&cluster, node, "GET").0 == 401
                    });
                }
            }
            _ => {
                wait_until("the node knows it", || chosen.call(&cluster, node, "GET").0 == 200);
                valid.push(chosen.sign_in(&cluster, node).unwrap());
            }
        }
        let stored = cluster.ok(ADMIN, "token list --columns id --no-headers");
        let expected: BTreeSet<_> = valid.iter().filter_map(Credential::token_id).collect();
        assert_eq!(stored.lines().collect::<BTreeSet<_>>(), expected, "step {step}");
    }
}
