//! Finds what would make clients refuse a server's chain of certificates.

use rustls::{client::verify_server_name, pki_types::ServerName, server::ParsedCertificate};
use x509_parser::{
    certificate::X509Certificate,
    oid_registry::{OID_PKCS1_MD5WITHRSAENC, OID_PKCS1_SHA1WITHRSA},
    parse_x509_certificate,
};

use crate::Certificate;

/// The first certificate of a chain, and its issuers as far as the chain has them.
#[derive(Clone, Debug, Default)]
pub struct Validity {
    /// When the last of them begins, in milliseconds since 1970, and its subject.
    pub begins: (i64, String),
    /// When the first of them expires, and its subject.
    pub ends: (i64, String),
}

fn parsed(chain: &[Certificate]) -> Vec<X509Certificate<'_>> {
    chain.iter().filter_map(|der| Some(parse_x509_certificate(der).ok()?.1)).collect()
}

/// Returns the first certificate, its issuer, and so on. Clients ignore the others.
fn path<'c, 'd>(all: &'c [X509Certificate<'d>]) -> Vec<&'c X509Certificate<'d>> {
    let issuer = |last: &&'c X509Certificate<'d>| {
        let named = all.iter().filter(|other| other.subject() == last.issuer());
        named.max_by_key(|it| it.validity().not_after).filter(|_| last.subject() != last.issuer())
    };
    std::iter::successors(all.first(), issuer).take(all.len()).collect()
}

/// Returns the time in which a whole chain is valid.
pub fn validity(chain: &[Certificate]) -> Option<Validity> {
    let all = parsed(chain);
    let path = path(&all);
    let at = |it: &X509Certificate<'_>, seconds: i64| {
        (seconds.saturating_mul(1000), it.subject().to_string())
    };
    Some(Validity {
        begins: path.iter().map(|it| at(it, it.validity().not_before.timestamp())).max()?,
        ends: path.iter().map(|it| at(it, it.validity().not_after.timestamp())).min()?,
    })
}

/// Returns why clients that connect to `hosts` would refuse a chain, apart from its dates.
pub fn flaws(chain: &[Certificate], hosts: &[String]) -> Vec<String> {
    let all = parsed(chain);
    let (path, mut flaws) = (path(&all), Vec::new());
    let (Some(own), Some(der)) = (all.first(), chain.first()) else { return flaws };
    let names = |host: &str| {
        let name = ServerName::try_from(host).ok()?;
        verify_server_name(&ParsedCertificate::try_from(der).ok()?, &name).ok()
    };
    let missing = hosts.iter().filter(|host| names(host).is_none());
    flaws.extend(missing.map(|host| format!("it does not include the name {host}")));
    if own.subject_alternative_name().is_ok_and(|names| names.is_none()) {
        flaws.push("it has no subjectAltName, and clients ignore the common name".to_owned());
    }
    let usage = own.extended_key_usage().ok().flatten();
    if usage.is_some_and(|usage| !usage.value.server_auth && !usage.value.any) {
        flaws.push("its extendedKeyUsage lacks serverAuth".to_owned());
    }
    if path.len() == 1 && all.len() > 1 && own.subject() != own.issuer() {
        flaws.push(format!(
            "the file does not contain the certificate of its issuer, {}",
            own.issuer()
        ));
    }
    // Nobody checks the signature of a root.
    let signed = path.iter().filter(|it| it.subject() != it.issuer());
    let weak = [OID_PKCS1_MD5WITHRSAENC, OID_PKCS1_SHA1WITHRSA];
    let weakly_signed = signed.filter(|it| weak.contains(&it.signature_algorithm.algorithm));
    flaws.extend(weakly_signed.map(|it| format!("{} is signed with SHA-1 or MD5", it.subject())));
    flaws
}
