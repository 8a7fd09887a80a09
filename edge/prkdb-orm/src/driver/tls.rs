//! The TLS options of a URL.
//!
//! sqlx trusts the system's authorities beside a named one, and checks a certificate only in the modes `verify-…`. A URL
//! is refused if it would accept a server that `psql` or `mysql` refuses for these reasons.

fn refused(reason: &str) -> sqlx::Error {
    let message = format!(
        "{reason}: use sslmode=verify-full, with a host name that is in the server's certificate"
    );
    sqlx::Error::Configuration(message.into())
}

const ANY_HOST: &str =
    "sslmode=verify-ca would accept any host's certificate from an authority of the system";

#[cfg(feature = "postgres")]
pub(super) fn postgres(url: &str) -> sqlx::Result<sqlx::postgres::PgConnectOptions> {
    use sqlx::postgres::{PgConnectOptions, PgSslMode};

    let server: PgConnectOptions = url.parse()?;
    let parsed = url::Url::parse(url).map_err(sqlx::Error::config)?;
    let named = parsed
        .query_pairs()
        .filter(|(key, _)| matches!(&**key, "sslrootcert" | "ssl-root-cert" | "ssl-ca"))
        .last();
    let authority =
        named.map(|(_, file)| file.into_owned()).or_else(|| std::env::var("PGSSLROOTCERT").ok());
    match (server.get_ssl_mode(), authority.as_deref()) {
        (PgSslMode::VerifyCa, _) => Err(refused(ANY_HOST)),
        (PgSslMode::Require, Some(_)) => {
            Err(refused("sslmode=require would not check the certificate against sslrootcert"))
        }
        // As for libpq, this name is no file, and changes the default mode.
        (PgSslMode::Prefer | PgSslMode::VerifyFull, Some("system")) => {
            Ok(server.ssl_mode(PgSslMode::VerifyFull).ssl_root_cert_from_pem(Vec::new()))
        }
        _ => Ok(server),
    }
}

/// Also takes PostgreSQL's words and those with `_`. sqlx would ignore such an option, and not check the certificate.
#[cfg(feature = "mysql")]
pub(super) fn mysql(url: &str) -> sqlx::Result<sqlx::mysql::MySqlConnectOptions> {
    use sqlx::{
        ConnectOptions as _,
        mysql::{MySqlConnectOptions, MySqlSslMode},
    };

    let given = url::Url::parse(url).map_err(sqlx::Error::config)?;
    let (mut known, mut has_authority) = (given.clone(), false);
    known.set_query(None);
    for (key, value) in given.query_pairs() {
        let (key, value) = match (key.to_lowercase().replace(['-', '_'], "").as_str(), &*value) {
            ("sslmode", "disable") => ("sslmode", "disabled"),
            ("sslmode", "prefer") => ("sslmode", "preferred"),
            ("sslmode", "require") => ("sslmode", "required"),
            ("sslmode", "verify-ca") => ("sslmode", "verify_ca"),
            ("sslmode", "verify-full") => ("sslmode", "verify_identity"),
            ("sslmode", mode) => ("sslmode", mode),
            ("sslca" | "sslrootcert", file) => ("sslca", file),
            (_, value) => (&*key, value),
        };
        has_authority |= key == "sslca";
        known.query_pairs_mut().append_pair(key, value);
    }
    let server = MySqlConnectOptions::from_url(&known)?;
    match server.get_ssl_mode() {
        MySqlSslMode::VerifyCa => Err(refused(ANY_HOST)),
        MySqlSslMode::Preferred if has_authority => {
            Err(refused("without sslmode, the certificate would not be checked against sslca"))
        }
        _ => Ok(server),
    }
}
