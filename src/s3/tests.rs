//! Answers that a real store rarely gives, from a scripted server on loopback. CI's step `bucket` has a real one.

use std::{
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::TcpListener,
    sync::{Arc, Mutex},
    thread,
};

use prkdb_archive::{Error, store::Store as _};
use prkdb_types::ErrorCode;

use crate::bucket::Bucket;

const SECRET: &str = "made-up-secret";
const KEYS: [(&str, &str); 2] = [("AWS_ACCESS_KEY_ID", "key"), ("AWS_SECRET_ACCESS_KEY", SECRET)];
/// In place of a status: the answer announces more bytes than it has.
const BREAKS_OFF: u16 = 0;

/// Gives one answer after the other, and ends after the last.
struct Server {
    url: String,
    requests: Arc<Mutex<Vec<String>>>,
}

impl Server {
    fn start(answers: &[(u16, &str)]) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let requests = Arc::<Mutex<Vec<String>>>::default();
        let noted = Arc::clone(&requests);
        let answers: Vec<_> = answers.iter().map(|it| (it.0, it.1.to_owned())).collect();
        thread::spawn(move || {
            for (status, body) in answers {
                let mut connection = BufReader::new(listener.accept().unwrap().0);
                let mut head = String::new();
                while connection.read_line(&mut head).unwrap() > 2 {}
                let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
                let length = length.map_or(0, |text| text.parse().unwrap());
                connection.read_exact(&mut vec![0; length]).unwrap();
                noted.lock().unwrap().push(head);
                let (status, missing) = if status == BREAKS_OFF { (200, 9) } else { (status, 0) };
                let answer = format!(
                    "HTTP/1.1 {status} X\r\nconnection: close\r\netag: \"1\"\r\ncontent-length: {}\r\n\r\n{body}",
                    body.len() + missing
                );
                connection.get_mut().write_all(answer.as_bytes()).unwrap();
            }
        });
        Self { url, requests }
    }

    fn bucket(&self, variables: &[(&str, &str)]) -> Bucket {
        let own =
            [("AWS_ENDPOINT_URL", &*self.url), ("AWS_EC2_METADATA_SERVICE_ENDPOINT", &self.url)];
        Bucket::new("b", "p q", &|name| {
            variables.iter().chain(&own).find(|it| it.0 == name).map(|it| it.1.into())
        })
    }

    fn request(&self, number: usize) -> String {
        self.requests.lock().unwrap().get(number).cloned().unwrap_or_default()
    }
}

fn refusal(code: &str) -> String {
    format!("<Error><Code>{code}</Code><Message>No.</Message><Token-0>{SECRET}</Token-0></Error>")
}

fn listing(names: &[&str], token: &str) -> String {
    let object = |name| {
        format!(
            "<Contents><Key>p q/{name}</Key><Size>1</Size><LastModified>2027-01-01T00:00:00Z</LastModified></Contents>"
        )
    };
    let objects: Vec<String> = names.iter().map(object).collect();
    let objects = objects.concat();
    format!("<R>{objects}<NextContinuationToken>{token}</NextContinuationToken></R>")
}

async fn failure(bucket: &Bucket) -> Error {
    let error = bucket.get("a".to_owned()).await.unwrap_err();
    assert!(error.message.starts_with("cannot read s3://b/p q/a: "), "{error}");
    assert!(!format!("{error:?} {bucket:?}").contains(SECRET), "{error}");
    error
}

#[tokio::test]
async fn a_put_never_replaces_an_object_and_is_repeated_after_a_race() {
    let server = Server::start(&[(200, ""), (412, ""), (409, ""), (503, ""), (200, "")]);
    let bucket = server.bucket(&KEYS);
    for is_new in [true, false, true] {
        assert_eq!(bucket.create("a/b".to_owned(), "x".into()).await, Ok(is_new));
    }
    let request = server.request(4);
    assert!(request.starts_with("PUT /b/p%20q/a/b "), "{request}");
    assert!(request.contains("if-none-match: *"), "{request}");
}

#[tokio::test]
async fn a_race_that_nobody_wins_is_not_an_object() {
    let server = Server::start(&[[(409, "")].repeat(7), vec![(404, "")]].concat());
    let error = server.bucket(&KEYS).create("a".to_owned(), "x".into()).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::ArchiveUnavailable, "{error}");
}

#[tokio::test]
async fn an_answer_that_breaks_off_is_asked_for_again() {
    let server = Server::start(&[(BREAKS_OFF, "wh"), (200, "whole"), (404, &refusal("NoSuchKey"))]);
    let bucket = server.bucket(&KEYS);
    assert_eq!(bucket.get("a".to_owned()).await, Ok(Some("whole".into())));
    assert_eq!(bucket.get("a".to_owned()).await, Ok(None));
}

#[tokio::test]
async fn a_refusal_has_its_code_and_shows_no_token() {
    for (status, name, code) in [
        (404, "NoSuchBucket", ErrorCode::ArchiveNotFound),
        (403, "SignatureDoesNotMatch", ErrorCode::PermissionDenied),
        (400, "ExpiredToken", ErrorCode::PermissionDenied),
        (403, "RequestTimeTooSkewed", ErrorCode::ArchiveUnavailable),
        (400, "QuotaExceeded", ErrorCode::DiskFull),
        (501, "NotImplemented", ErrorCode::Unsupported),
    ] {
        let error = failure(&Server::start(&[(status, &refusal(name))]).bucket(&KEYS)).await;
        assert_eq!(error.code, code, "{error}");
        assert!(error.message.ends_with(&format!("{name}: No.")), "{error}");
    }
}

#[tokio::test]
async fn a_list_follows_its_pages_and_needs_their_order() {
    let (first, last) = (listing(&["f/1", "f/2"], "more"), listing(&["f/3"], ""));
    let shuffled = listing(&["f/2", "f/1"], "more");
    let server = Server::start(&[(200, &first), (200, &last), (200, &first), (200, &shuffled)]);
    let bucket = server.bucket(&KEYS);
    assert_eq!(bucket.list("f".to_owned(), None, usize::MAX).await.unwrap(), ["f/1", "f/2", "f/3"]);
    assert!(server.request(1).contains("continuation-token=more"));
    assert_eq!(
        bucket.list("f".to_owned(), Some("f/0".to_owned()), 2).await.unwrap(),
        ["f/1", "f/2"]
    );
    assert!(server.request(2).contains("max-keys=2") && server.request(2).contains("start-after="));
    assert_eq!(
        bucket.list("f".to_owned(), None, 2).await.unwrap_err().code,
        ErrorCode::Unsupported
    );
}

#[tokio::test]
async fn the_role_of_the_machine_is_asked_for_once_unless_that_is_forbidden() {
    let role = r#"{"AccessKeyId": "of-role", "SecretAccessKey": "s", "Token": "t", "Expiration": "2999-01-01T00:00:00Z"}"#;
    let server = Server::start(&[(200, "token"), (200, "r"), (200, role), (200, "1"), (200, "2")]);
    let error = failure(&server.bucket(&[("AWS_EC2_METADATA_DISABLED", "True")])).await;
    assert_eq!((error.code, server.request(0)), (ErrorCode::PermissionDenied, String::new()));
    let bucket = server.bucket(&[("AWS_ACCESS_KEY_ID", "")]);
    for content in ["1", "2"] {
        assert_eq!(bucket.get("a".to_owned()).await, Ok(Some(content.into())));
    }
    assert!(server.request(4).contains("Credential=of-role/"), "{}", server.request(4));
    let error = failure(&Server::start(&[(200, "token"), (404, "")]).bucket(&[])).await;
    assert_eq!(error.code, ErrorCode::PermissionDenied, "{error}");
}

#[tokio::test]
async fn a_wrong_variable_is_named_without_its_value() {
    let server = Server::start(&[(200, "1")]);
    for (name, value) in [
        ("AWS_ENDPOINT_URL", "127.0.0.1:1"),
        ("AWS_ENDPOINT_URL", &format!("http://key:{SECRET}@127.0.0.1:1")),
        ("AWS_SESSION_TOKEN", &format!("{SECRET}\n{SECRET}")),
        ("AWS_SECRET_ACCESS_KEY", " "),
        ("AWS_CA_BUNDLE", "/dev/null"),
        ("AWS_CA_BUNDLE", "/no/such/file"),
    ] {
        let error = failure(&server.bucket(&[&[(name, value)][..], &KEYS].concat())).await;
        assert!(error.message.contains(name), "{error}");
    }
    let from_a_file = [&[("AWS_ACCESS_KEY_ID", "key\r\n")][..], &KEYS].concat();
    assert_eq!(server.bucket(&from_a_file).get("a".to_owned()).await, Ok(Some("1".into())));
    assert!(server.request(0).contains("Credential=key/"));
}

#[tokio::test]
async fn put_has_a_checksum_and_the_encryption_that_a_key_implies() {
    let key = "bWFkZS11cC1tYWRlLXVwLW1hZGUtdXAtbWFkZS11cC0=";
    for (variable, header, has_checksum) in [
        (("AWS_SSE_CUSTOMER_KEY_BASE64", key), "x-amz-server-side-encryption-customer-key: ", true),
        (("AWS_SSE_KMS_KEY_ID", "made-up"), "x-amz-server-side-encryption: aws:kms", true),
        (("AWS_REQUEST_CHECKSUM_CALCULATION", "when_required"), "if-none-match", false),
    ] {
        let server = Server::start(&[(200, "")]);
        let bucket = server.bucket(&[&[variable][..], &KEYS].concat());
        assert_eq!(bucket.create("a".to_owned(), "x".into()).await, Ok(true));
        let request = server.request(0);
        assert!(request.contains(header), "{request}");
        assert_eq!(request.contains("x-amz-checksum-sha256: "), has_checksum, "{request}");
    }
}

#[tokio::test]
async fn setting_that_would_be_ignored_is_refused_without_a_request() {
    let server = Server::start(&[(200, "")]);
    let kms = ("AWS_SSE_KMS_KEY_ID", "made-up");
    for variables in [
        vec![kms, ("AWS_SERVER_SIDE_ENCRYPTION", "AES256"), KEYS[0], KEYS[1]],
        vec![kms, ("AWS_SSE_CUSTOMER_KEY_BASE64", SECRET), KEYS[0], KEYS[1]],
        vec![("AWS_SSE_BUCKET_KEY_ENABLED", "true"), KEYS[0], KEYS[1]],
        vec![
            ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &server.url),
            ("AWS_CONTAINER_AUTHORIZATION_TOKEN", SECRET),
        ],
    ] {
        let error = failure(&server.bucket(&variables)).await;
        assert_eq!(error.code, ErrorCode::InvalidArgument, "{error}");
        assert!(error.message.contains(variables[0].0), "{error}");
    }
    assert_eq!(server.request(0), "");
}

/// A restore waited ten minutes for a store that responded with 400, and the hints named unrelated settings.
#[tokio::test]
async fn lasting_refusal_is_not_retried_and_has_the_hint_of_its_cause() {
    for (status, body, hint) in [
        (400, "<Message>Unsupported header x-amz-checksum-sha256", "set AWS_REQUEST_CHECKSUM"),
        (400, "<Message>Stored with Server Side Encryption", "check AWS_SERVER_SIDE"),
        (501, "<Message>Server side encryption needs KMS", "check AWS_SERVER_SIDE"),
        (501, "<Header>If-None-Match", "use a store that supports conditional"),
        (403, "<Code>InvalidObjectState", "restore the object"),
        (405, "", "check AWS_ENDPOINT_URL"),
    ] {
        let error = failure(&Server::start(&[(status, body)]).bucket(&KEYS)).await;
        assert!(!error.is_transient && error.hint.starts_with(hint), "{error:?}");
    }
}

#[tokio::test]
async fn overload_timeouts_and_network_errors_are_transient() {
    let answers = [
        (408, ""),
        (409, ""),
        (429, ""),
        (500, ""),
        (503, ""),
        (400, "<Code>RequestTimeout"),
        (BREAKS_OFF, ""),
    ];
    let checks = answers.map(async |answer| {
        let error = failure(&Server::start(&[answer; 7]).bucket(&KEYS)).await;
        assert!(error.is_transient, "{error:?}");
    });
    futures_util::future::join_all(checks).await;
}

#[tokio::test]
async fn deletion_has_no_checksum_with_when_required() {
    let server = Server::start(&[(204, "")]);
    let bucket =
        server.bucket(&[("AWS_REQUEST_CHECKSUM_CALCULATION", "when_required"), KEYS[0], KEYS[1]]);
    assert_eq!(bucket.delete(vec!["a".to_owned()]).await, Ok(()));
    let request = server.request(0);
    assert!(request.starts_with("DELETE ") && !request.contains("checksum"), "{request}");
}
