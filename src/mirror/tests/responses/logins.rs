//! Connections with the properties of `--source-config`: logins, their expiry, and the client ID.

use kafka_protocol::{
    ResponseError,
    messages::{SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeResponse},
};
use prkdb_mirror::{Source as _, kafka::Config};

use super::{assert_code, with_configured_broker};

/// The broker's side of the logins. It does not know the password.
#[derive(Default)]
pub(super) struct Logins {
    pub(super) handshake: SaslHandshakeResponse,
    response: SaslAuthenticateResponse,
    received: Vec<String>,
}

impl Logins {
    pub(super) fn respond(
        &mut self,
        request: &SaslAuthenticateRequest,
    ) -> SaslAuthenticateResponse {
        let message = String::from_utf8(request.auth_bytes.to_vec()).unwrap();
        let reply = match message.strip_prefix("n,,n=ann,r=") {
            Some(nonce) => format!("r={nonce}more,s=c2FsdA==,i=4096"),
            None => "v=Z3Vlc3M=".to_owned(),
        };
        self.received.push(message);
        self.response.clone().with_auth_bytes(reply.into())
    }
}

fn config(text: &str) -> Config {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), text).unwrap();
    Config::read(file.path()).unwrap()
}

fn login(mechanism: &str) -> Config {
    config(&format!(
        "security.protocol=SASL_PLAINTEXT\nsasl.mechanism={mechanism}\nsasl.username=ann\nsasl.password=secret"
    ))
}

#[test]
fn password_is_sent_only_to_a_broker_that_offers_the_mechanism() {
    with_configured_broker(login("PLAIN"), async |source, script| {
        script.borrow_mut().logins.handshake.error_code =
            ResponseError::UnsupportedSaslMechanism.code();
        assert_code(&source.catalog().await, "unauthenticated");
        assert!(script.borrow().logins.received.is_empty());
        script.borrow_mut().logins.handshake.error_code = 0;
        script.borrow_mut().logins.response.error_code =
            ResponseError::SaslAuthenticationFailed.code();
        assert_code(&source.catalog().await, "unauthenticated");
        assert_eq!(script.borrow().logins.received, ["\0ann\0secret"]);
    });
}

#[test]
fn connection_is_replaced_only_if_its_login_expires() {
    for (lifetime_ms, logins) in [(0, 1), (3_600_000, 1), (1, 3)] {
        with_configured_broker(login("PLAIN"), async |source, script| {
            script.borrow_mut().logins.response.session_lifetime_ms = lifetime_ms;
            for _ in 0..3 {
                source.catalog().await.unwrap();
            }
            assert_eq!(script.borrow().logins.received.len(), logins, "{lifetime_ms}");
        });
    }
}

#[test]
fn scram_has_a_new_nonce_each_time_and_refuses_a_broker_without_the_password() {
    with_configured_broker(login("SCRAM-SHA-256"), async |source, script| {
        for _ in 0..2 {
            assert_code(&source.catalog().await, "unauthenticated");
        }
        let received = script.borrow().logins.received.clone();
        assert!(received.len() == 4 && received[0] != received[2], "{received:?}");
        assert!(!received.concat().contains("secret"), "{received:?}");
    });
}

#[test]
fn client_id_that_does_not_fit_into_a_request_is_an_error_and_not_an_outage() {
    let config = config(&format!("client.id={}", "x".repeat(1 << 15)));
    with_configured_broker(config, async |source, _| {
        assert_code(&source.catalog().await, "invalid_argument");
    });
}
