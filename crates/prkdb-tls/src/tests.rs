//! Handshakes between keys that fit and keys that do not.

use std::time::Duration;

use rustls::pki_types::UnixTime;
use tokio::net::TcpListener;

use super::*;

const DAY_MS: i64 = 86_400_000;
const HOUR: Duration = Duration::from_hours(1);

fn now_ms() -> i64 {
    i64::try_from(UnixTime::now().as_secs()).unwrap() * 1000
}

fn key() -> ClusterKey {
    ClusterKey::generate(None, now_ms()).unwrap()
}

fn identity(key: &ClusterKey, holder: &Holder) -> Identity {
    Identity::parse(&key.issue(holder, &[], now_ms(), HOUR).unwrap()).unwrap()
}

fn node(key: &ClusterKey) -> Acceptor {
    Acceptor::new(key, identity(key, &Holder::Node), None, &[]).unwrap()
}

/// Returns the client's identity as the server sees it, or the first error.
async fn meet(
    server: &Acceptor,
    trusted: Vec<Fingerprint>,
    client: Option<Identity>,
) -> Result<Option<Holder>, String> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let connector = Connector::new(trusted, client.as_ref()).unwrap();
    let accepting = async { server.accept(listener.accept().await.unwrap().0, &[HTTP2]).await };
    let (connected, accepted) = tokio::join!(connector.connect(&address), accepting);
    connected.map_err(|error| error.to_string())?;
    Ok(server.verify(&accepted.map_err(|error| error.to_string())?.1).map(|it| it.holder))
}

#[tokio::test]
async fn a_renewed_key_and_its_predecessors_trust_each_other() {
    let first = key();
    let second = ClusterKey::generate(Some(&first), now_ms()).unwrap();
    let third = ClusterKey::generate(Some(&second), now_ms()).unwrap();
    for (server, client) in [(&first, &third), (&third, &first), (&third, &second)] {
        let shown = Some(identity(client, &Holder::Node));
        assert_eq!(meet(&node(server), client.fingerprints(), shown).await, Ok(Some(Holder::Node)));
        assert_eq!(meet(&node(&third), vec![client.fingerprint()], None).await, Ok(None));
    }
    assert!(!third.certificates_pem().contains("KEY"));
}

#[tokio::test]
async fn only_a_node_of_the_key_passes_for_a_server() {
    let (ours, theirs) = (key(), key());
    let with_our_authority =
        theirs.issue(&Holder::Node, &[], now_ms(), HOUR).unwrap() + &ours.certificates_pem();
    for shown in [
        identity(&theirs, &Holder::Node),
        Identity::parse(&with_our_authority).unwrap(),
        identity(&ours, &Holder::User(CLUSTER_NAME.to_owned())),
    ] {
        let server = Acceptor::new(&theirs, shown, None, &[]).unwrap();
        let refused = meet(&server, ours.fingerprints(), None).await.unwrap_err();
        assert_eq!(refused, "it has another cluster key");
    }
}

#[tokio::test]
async fn another_authority_vouches_for_users_only() {
    let (ours, theirs) = (key(), key());
    let server =
        Acceptor::new(&ours, identity(&ours, &Holder::Node), None, theirs.chain()).unwrap();
    for holder in [Holder::Node, Holder::Admin] {
        let shown = Some(identity(&theirs, &holder));
        let seen = meet(&server, ours.fingerprints(), shown.clone()).await;
        assert!(matches!(seen, Ok(Some(Holder::User(_)))), "{seen:?}");
        meet(&node(&ours), ours.fingerprints(), shown).await.unwrap_err();
    }
}

#[tokio::test]
async fn a_wrong_clock_is_named() {
    let key = key();
    for (days, words) in [(3, "begins at"), (-3, "expired at")] {
        let pem = key.issue(&Holder::Node, &[], now_ms() + days * DAY_MS, HOUR).unwrap();
        let server = Acceptor::new(&key, Identity::parse(&pem).unwrap(), None, &[]).unwrap();
        let said = meet(&server, key.fingerprints(), None).await.unwrap_err();
        assert!(said.contains(words) && said.contains("this machine's clock shows"), "{said}");
    }
}

#[tokio::test]
async fn a_users_file_has_one_ordered_chain_that_old_and_new_nodes_accept() {
    let first = key();
    let second = ClusterKey::generate(Some(&first), now_ms()).unwrap();
    let third = ClusterKey::generate(Some(&second), now_ms()).unwrap();
    let ann = Holder::User("ann".to_owned());
    let shown = identity(&third, &ann);
    let parse = |der| x509_parser::parse_x509_certificate(der).unwrap().1;
    assert_eq!(shown.chain().len(), 4);
    for pair in shown.chain().windows(2) {
        assert_eq!(parse(&pair[0]).issuer(), parse(&pair[1]).subject());
    }
    let trusted: Vec<_> = shown.chain().iter().map(|der| Fingerprint::of(der)).collect();
    for server in [&first, &second, &third] {
        let seen = meet(&node(server), trusted.clone(), Some(shown.clone())).await;
        assert_eq!(seen, Ok(Some(ann.clone())));
    }
}

#[test]
fn no_section_of_a_pem_text_is_passed_over() {
    let (first, second) = (key().certificates_pem(), key().certificates_pem());
    let indented = second.lines().flat_map(|line| ["    ", line, "\r\n"]).collect::<String>();
    for text in [
        format!("{}{second}", first.trim_end()),
        format!("issuer: {first}# root\n{indented}"),
        format!("{first}{}", second.trim_end()),
    ] {
        assert_eq!(certificates(&text), certificates(&format!("{first}{second}")), "{text}");
        assert_eq!(certificates(&text).unwrap().len(), 2);
    }
    let cut = format!("{}\n{second}", &first[..100]);
    assert!(certificates(&cut).unwrap_err().to_string().starts_with("certificate 1 is truncated"));
}

#[test]
fn a_token_is_read_whole_and_printed_without_its_secret() {
    let token = Token::new([20; 8], [7; 32], key().fingerprint());
    let text = token.expose();
    assert_eq!(Token::parse(&format!(" {text}\r\n")).unwrap().hash(), token.hash());
    assert!((0..text.len()).all(|end| Token::parse(&text[..end]).is_err()));
    assert_eq!(format!("{token:?}"), "prk_kkkkkkkk_…");
    assert_eq!(hide_tokens(&format!("'{text}' prk_a_b")), "'prk_kkkkkkkk_…' prk_a_b");
}
