//! Recognises the forms of keys and certificates that cannot be used, and names the command that converts each.

use crate::Invalid;

/// Recognises DER, PKCS#12 and Java's key stores by their first bytes.
pub(crate) fn binary(bytes: &[u8]) -> Option<Invalid> {
    let content = match bytes {
        [0xfe, 0xed, 0xfe, 0xed, ..] => {
            return Some(Invalid::new("it is a Java key store, not PEM").with_remedy(
                "keytool -importkeystore -srckeystore {} -destkeystore {}.p12 -deststoretype pkcs12, \
                 then: openssl pkcs12 -in {}.p12 -nodes -out {}.pem",
            ));
        }
        // A sequence of ASN.1, whose length has up to three bytes.
        [0x30, 0x82, _, _, content @ ..]
        | [0x30, 0x81, _, content @ ..]
        | [0x30, _, content @ ..] => content,
        _ => return None,
    };
    let (kind, remedy) = match content {
        [2, 1, 3, ..] => ("PKCS#12", "openssl pkcs12 -in {} -nodes -out {}.pem"),
        [2, 1, 0 | 1, ..] => ("a key in DER", "openssl pkey -inform der -in {} -out {}.pem"),
        [6, ..] => ("PKCS#7 in DER", "openssl pkcs7 -inform der -print_certs -in {} -out {}.pem"),
        [0x30, 0x81 | 0x82, ..] => {
            ("a certificate in DER", "openssl x509 -inform der -in {} -out {}.pem")
        }
        _ => return None,
    };
    Some(Invalid::new(format!("it is {kind}, not PEM")).with_remedy(remedy))
}

/// Refuses sections that hold certificates in another form: to pass over them would shorten the chain.
pub(crate) fn check_certificate_labels(pem: &str) -> Result<(), Invalid> {
    let others = [
        ("PKCS7", "openssl pkcs7 -print_certs -in {} -out {}.pem"),
        ("TRUSTED CERTIFICATE", "openssl x509 -in {} -out {}.pem"),
        ("X509 CERTIFICATE", "openssl x509 -in {} -out {}.pem"),
    ];
    match others.into_iter().find(|(label, _)| pem.contains(&format!("-----BEGIN {label}-"))) {
        Some((label, remedy)) => {
            Err(Invalid::new(format!("it has a section {label}, not CERTIFICATE"))
                .with_remedy(remedy))
        }
        None => Ok(()),
    }
}

pub(crate) fn check_not_encrypted(key_section: &str) -> Result<(), Invalid> {
    if key_section.starts_with("-----BEGIN ENCRYPTED") || key_section.contains("4,ENCRYPTED") {
        let invalid = Invalid::new("the private key is encrypted with a password");
        return Err(invalid.with_remedy("openssl pkey -in {} -out {}.pem"));
    }
    Ok(())
}

pub(crate) fn unsupported_key() -> Invalid {
    Invalid::new("the private key must be RSA with 2048 to 4096 bits, P-256, P-384 or Ed25519")
        .with_remedy(
            "have a certificate issued for a new key: \
             openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout new.key -out new.csr",
        )
}

/// Returns whether the TLS library has refused a certificate for its version. It has no public variant for that.
pub(crate) fn is_version_1(error: &rustls::Error) -> bool {
    error.to_string().contains("UnsupportedCertVersion")
}

pub(crate) fn unusable_certificate(error: &rustls::Error) -> Invalid {
    if !is_version_1(error) {
        return Invalid::new(format!("the first certificate cannot be read: {error}"));
    }
    Invalid::new("the certificate has version 1 of X.509, and only version 3 is accepted").with_remedy(
        "issue it again with an extension: \
         openssl x509 -req -in REQUEST -CA CA -CAkey CA-KEY -extfile <(echo subjectAltName=DNS:HOST)",
    )
}
