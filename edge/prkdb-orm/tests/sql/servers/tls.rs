//! A URL that asks for a check of the server's certificate gets it, or is refused.

use prkdb_orm::{ErrorCode, prelude::*};

use crate::shop::fresh;

#[tokio::test]
async fn a_check_that_would_accept_strangers_is_refused() -> anyhow::Result<()> {
    let silent = std::net::TcpListener::bind("127.0.0.1:0")?;
    for (scheme, options) in [
        ("postgres", "sslmode=verify-ca&sslrootcert=own.crt"),
        ("postgres", "sslmode=verify-ca"),
        ("postgres", "sslmode=require&sslrootcert=own.crt"),
        ("mysql", "ssl-mode=VERIFY_CA&ssl-ca=own.crt"),
        ("mysql", "sslmode=verify-ca&sslrootcert=own.crt"),
        ("mysql", "sslca=own.crt"),
    ] {
        let url = format!("{scheme}://ada@{}/shop?{options}", silent.local_addr()?);
        let error = SqlDb::connect(&url).await.unwrap_err();
        assert_eq!(error.code(), ErrorCode::InvalidArgument, "{url}: {error}");
        assert!(error.to_string().contains("use sslmode=verify-full"), "{url}: {error}");
    }
    Ok(())
}

#[tokio::test]
async fn verify_full_checks_authority_and_host_on_every_server() -> anyhow::Result<()> {
    let place = fresh().await?;
    if place.is_sqlite() {
        return Ok(());
    }
    let (server, forms) = match place.is_postgres() {
        true => ("postgres", vec!["sslmode=verify-full&sslrootcert"]),
        false => (
            "mysql",
            vec![
                "sslmode=verify-full&sslrootcert",
                "sslmode=verify_identity&sslca",
                "ssl_mode=VERIFY_IDENTITY&ssl_ca",
            ],
        ),
    };
    let authority = format!("{}/{server}/ca.crt", std::env::var("PRKDB_SQL_DIR")?);
    let (by_address, by_name) =
        (&place.direct_url, place.direct_url.replace("127.0.0.1", "localhost"));
    let mut refused = vec![format!("{by_name}?sslmode=verify-full")];
    for form in forms {
        SqlDb::connect(&format!("{by_name}?{form}={authority}")).await?;
        refused.push(format!("{by_address}?{form}={authority}"));
    }
    if place.is_postgres() {
        refused.push(format!("{by_name}?sslrootcert=system"));
    }
    for url in refused {
        let error = SqlDb::connect(&url).await.unwrap_err();
        assert!(error.to_string().contains("invalid peer certificate"), "{url}: {error}");
    }
    Ok(())
}

/// Without `sslmode`, a connection accepted any certificate, and also a server without TLS.
#[tokio::test]
async fn server_on_another_machine_needs_a_valid_certificate_or_a_mode() -> anyhow::Result<()> {
    let place = fresh().await?;
    if place.is_sqlite() {
        return Ok(());
    }
    // The address 0.0.0.0 does not count as loopback, but a connection to it reaches 127.0.0.1.
    let remote = place.direct_url.replace("127.0.0.1", "0.0.0.0");
    let (server, certified_name) = match place.is_postgres() {
        true => ("postgres", "host=localhost&hostaddr=0.0.0.0"),
        false => ("mysql", "tls-sni-servername=localhost"),
    };
    let authority = format!("sslrootcert={}/{server}/ca.crt", std::env::var("PRKDB_SQL_DIR")?);
    for options in ["", certified_name, &authority] {
        let error = SqlDb::connect(&format!("{remote}?{options}")).await.unwrap_err();
        assert_eq!(error.code(), ErrorCode::InvalidArgument, "{options}: {error}");
        assert!(error.to_string().contains("sslmode=require"), "{options}: {error}");
    }
    let trusted = format!("{certified_name}&{authority}");
    for options in [&trusted, "sslmode=require", "sslmode=prefer", "sslmode=disable"] {
        SqlDb::connect(&format!("{remote}?{options}")).await?;
    }
    SqlDb::connect(&place.direct_url).await?;
    Ok(())
}
