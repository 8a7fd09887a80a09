//! Makes the client of a bucket from the `AWS_*` variables.

use std::{ffi::OsString, time::Duration};

use hyper::Uri;
use object_store::{
    BackoffConfig, RetryConfig,
    aws::{AmazonS3, AmazonS3Builder, Checksum},
};
use prkdb_archive::{Error, Result};
use prkdb_types::ErrorCode;

use crate::http::Http;

/// Returns the value of an environment variable.
pub(crate) type Variables<'a> = &'a dyn Fn(&str) -> Option<OsString>;

const ENDPOINTS: [&str; 3] = ["AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL_STS"];
/// The variables that `object_store` gets beside the endpoints. It knows more, some of which would break the journal.
const PASSED_ON: [&str; 17] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_CHECKSUM_ALGORITHM",
    "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_DEFAULT_REGION",
    "AWS_REGION",
    "AWS_ROLE_ARN",
    "AWS_ROLE_SESSION_NAME",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
    "AWS_SSE_BUCKET_KEY_ENABLED",
    "AWS_SSE_CUSTOMER_KEY_BASE64",
    "AWS_SSE_KMS_KEY_ID",
    "AWS_USE_DUALSTACK_ENDPOINT",
    "AWS_VIRTUAL_HOSTED_STYLE_REQUEST",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
];
const KEYS: [&str; 2] = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"];
/// Each set of variables is a source of credentials. Without one, `object_store` asks the machine for its role.
const SOURCES: [&[&str]; 4] = [
    &KEYS,
    &["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"],
    &["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"],
    &["AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"],
];

pub(crate) const CREDENTIALS_HINT: &str =
    "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or give the machine or the pod a role";

/// A request is repeated for some seconds. The archive itself tries again after that.
const RETRIES: RetryConfig = RetryConfig {
    backoff: BackoffConfig {
        init_backoff: Duration::from_millis(100),
        max_backoff: Duration::from_secs(2),
        base: 2.0,
    },
    max_retries: 6,
    retry_timeout: Duration::from_secs(15),
};

pub(crate) fn client(bucket: &str, variables: Variables<'_>) -> Result<AmazonS3> {
    let mut builder = AmazonS3Builder::new().with_bucket_name(bucket).with_retry(RETRIES);
    // A bucket with Object Lock refuses a put without a checksum. SHA-256 is computed for the signature anyway.
    let checksums = text(variables, "AWS_REQUEST_CHECKSUM_CALCULATION")?;
    if checksums.is_some_and(|when| when.eq_ignore_ascii_case("when_required")) {
        // `object_store` sends a checksum with every bulk deletion.
        builder = builder.with_disable_bulk_delete(true);
    } else {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    if let Some(kind) = encryption(variables)? {
        let key =
            "aws_server_side_encryption".parse().map_err(|error| wrong(format!("{error}")))?;
        builder = builder.with_config(key, kind);
    }
    for name in PASSED_ON.into_iter().chain(ENDPOINTS) {
        let Some(value) = text(variables, name)? else { continue };
        if ENDPOINTS.contains(&name) {
            check_endpoint(name, &value)?;
        }
        let key = name.to_ascii_lowercase().parse().map_err(|error| wrong(format!("{error}")))?;
        builder = builder.with_config(key, value);
    }
    if let Some(endpoint) = text(variables, "AWS_EC2_METADATA_SERVICE_ENDPOINT")? {
        check_endpoint("AWS_EC2_METADATA_SERVICE_ENDPOINT", &endpoint)?;
        builder = builder.with_metadata_endpoint(endpoint.trim_end_matches('/'));
    }
    check_credentials(variables)?;
    let http = Http::new(variables("AWS_CA_BUNDLE").filter(|path| !path.is_empty()))?;
    let built = builder.with_http_connector(http).build();
    built.map_err(|error| wrong(format!("an AWS_* variable is wrong: {error}")))
}

pub(crate) fn wrong(message: String) -> Error {
    Error::new(ErrorCode::InvalidArgument, message)
}

/// Returns a variable without the line end that a file of secrets leaves on it. An empty one is not set.
fn text(variables: Variables<'_>, name: &str) -> Result<Option<String>> {
    let Some(value) = variables(name) else { return Ok(None) };
    // The message has no value, which may be a secret.
    let text = value.to_str().map(str::trim).filter(|text| !text.contains(char::is_control));
    let text = text.ok_or_else(|| wrong(format!("{name} is not one line of text")))?;
    Ok((!text.is_empty()).then(|| text.to_owned()))
}

/// Returns the type of server-side encryption, which a key implies. `object_store` ignores the settings of any other type.
fn encryption(variables: Variables<'_>) -> Result<Option<String>> {
    let mut kind = text(variables, "AWS_SERVER_SIDE_ENCRYPTION")?;
    let settings: [(&str, &[&str]); 2] = [
        ("AWS_SSE_CUSTOMER_KEY_BASE64", &["sse-c"]),
        ("AWS_SSE_KMS_KEY_ID", &["aws:kms", "aws:kms:dsse"]),
    ];
    for (name, kinds) in settings {
        if text(variables, name)?.is_none() {
            continue;
        }
        kind = kind.or_else(|| kinds.first().map(|implied| (*implied).to_owned()));
        if !kind.as_deref().is_some_and(|kind| kinds.contains(&kind)) {
            return Err(wrong(format!("{name} does not apply to the selected type of encryption"))
                .with_hint(format!(
                    "set only one key, and AWS_SERVER_SIDE_ENCRYPTION to {}",
                    kinds.join(" or ")
                )));
        }
    }
    let has_bucket_key = text(variables, "AWS_SSE_BUCKET_KEY_ENABLED")?.is_some();
    if has_bucket_key && kind.as_deref().is_none_or(|kind| kind == "sse-c") {
        return Err(wrong(
            "AWS_SSE_BUCKET_KEY_ENABLED applies only to encryption by KMS".to_owned(),
        )
        .with_hint("set AWS_SERVER_SIDE_ENCRYPTION=aws:kms, or remove the variable"));
    }
    Ok(kind)
}

fn check_endpoint(name: &str, value: &str) -> Result<()> {
    let is_right = value.parse::<Uri>().is_ok_and(|uri| {
        matches!(uri.scheme_str(), Some("http" | "https")) && !value.contains(['@', '?', '#'])
    });
    if is_right {
        return Ok(());
    }
    Err(wrong(format!("{name} is not a URL such as https://HOST:PORT, without a user")))
}

/// `object_store` would ask the machine for a role even where `AWS_EC2_METADATA_DISABLED` forbids that, and in place of the
/// credentials of a container that it cannot request.
fn check_credentials(variables: Variables<'_>) -> Result<()> {
    let is_set = |name: &&str| text(variables, name).is_ok_and(|text| text.is_some());
    let is_disabled = text(variables, "AWS_EC2_METADATA_DISABLED")?
        .is_some_and(|text| text.eq_ignore_ascii_case("true"));
    let has_source = SOURCES.iter().any(|names| names.iter().all(is_set));
    let message = match KEYS.iter().find(|name| !is_set(name)) {
        Some(missing) if KEYS.iter().any(is_set) => format!("{missing} is not set"),
        _ if !has_source && is_set(&"AWS_CONTAINER_CREDENTIALS_FULL_URI") => {
            let message =
                "AWS_CONTAINER_CREDENTIALS_FULL_URI is supported only with a token in a file";
            return Err(wrong(message.to_owned()).with_hint(
                "write the token to a file, and set AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
            ));
        }
        _ if is_disabled && !has_source => {
            "no credentials are set, and AWS_EC2_METADATA_DISABLED forbids the machine's role"
                .to_owned()
        }
        _ => return Ok(()),
    };
    Err(Error::new(ErrorCode::PermissionDenied, message).with_hint(CREDENTIALS_HINT))
}
