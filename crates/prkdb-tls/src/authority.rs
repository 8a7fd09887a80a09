//! The cluster key: a certificate authority in one PEM file.
//!
//! The file has the private key, then the authority's certificate. A renewal puts a new key on top, with two
//! certificates: one that the previous key has signed, and its own.

use std::{fmt, fs, os::unix::fs::MetadataExt as _, path::Path, time::Duration};

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use x509_parser::parse_x509_certificate;

use crate::{
    CLUSTER_NAME, Certificate, FileError, Fingerprint, Identity, Invalid, pem::private_key,
    read_file,
};

const DAY: Duration = Duration::from_hours(24);
/// The longest life of a certificate, and that of an authority: ten years.
const LIFETIME_MAX: Duration = Duration::from_hours(3653 * 24);

/// Common names with a space, which no user's name has.
const NODE: &str = "prkdb node";
const ADMIN: &str = "cluster key";

/// The owner of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Holder {
    /// A node of the cluster.
    Node,
    /// A person who has the cluster key.
    Admin,
    /// The user of this name.
    User(String),
}

impl Holder {
    /// Reads a verified certificate. Other authorities than the cluster's can only vouch for users.
    pub(crate) fn of(certificate: &[u8], is_of_cluster: bool) -> Self {
        // A subject runs from the general to the specific: Active Directory issues `CN=Users, CN=ann`.
        let name = parse_x509_certificate(certificate).ok().and_then(|(_, parsed)| {
            parsed.subject().iter_common_name().last()?.as_str().ok().map(str::to_owned)
        });
        match name.as_deref() {
            Some(NODE) if is_of_cluster => Self::Node,
            Some(ADMIN) if is_of_cluster => Self::Admin,
            _ => Self::User(name.unwrap_or_default()),
        }
    }
}

/// Returns the lifetime of the first certificate of a chain, without the day by which our certificates are backdated.
pub fn lifetime_ms(chain: &[Certificate]) -> Option<i64> {
    Some(expiry_ms(chain)?.saturating_sub(issued_ms(chain, true)?))
}

/// Returns when the first certificate of a chain was issued. It is not known by how much other authorities backdate theirs.
pub(crate) fn issued_ms(chain: &[Certificate], is_of_cluster: bool) -> Option<i64> {
    let (_, parsed) = parse_x509_certificate(chain.first()?).ok()?;
    let backdated = if is_of_cluster { DAY.as_secs() } else { 0 };
    Some(
        parsed
            .validity()
            .not_before
            .timestamp()
            .saturating_add_unsigned(backdated)
            .saturating_mul(1000),
    )
}

/// Returns whether a credential is in the last quarter of its lifetime, and has at most 14 days left.
pub fn expires_soon(lifetime_ms: i64, left_ms: i64) -> bool {
    const WARNING_MS_MAX: i64 = 14 * 24 * 60 * 60 * 1000;
    (1..=(lifetime_ms / 4).min(WARNING_MS_MAX)).contains(&left_ms)
}

/// Returns when the first certificate of a chain expires, in milliseconds since 1970.
pub fn expiry_ms(chain: &[Certificate]) -> Option<i64> {
    let (_, parsed) = parse_x509_certificate(chain.first()?).ok()?;
    Some(parsed.validity().not_after.timestamp().saturating_mul(1000))
}

/// The key that makes a machine a node, and a person the admin.
#[derive(Clone, PartialEq)]
pub struct ClusterKey {
    pem: String,
    /// Newest first.
    chain: Vec<Certificate>,
    /// The newest authority's own certificate.
    root: Certificate,
}

impl ClusterKey {
    /// Makes a new key. Nodes and tokens of a `previous` key will trust it.
    ///
    /// # Errors
    /// The system gives no random bytes.
    pub fn generate(previous: Option<&Self>, now_ms: i64) -> Result<Self, Invalid> {
        let key = KeyPair::generate().map_err(Invalid::new)?;
        let id = hex::encode(Fingerprint::of(key.public_key_raw()).as_bytes());
        let mut params = params(&format!("PrkDB {id}"), Vec::new(), now_ms, LIFETIME_MAX)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let mut pem = key.serialize_pem();
        if let Some(previous) = previous {
            pem += &previous.sign(&params, &key)?;
        }
        pem += &params.self_signed(&key).map_err(Invalid::new)?.pem();
        pem.extend(previous.map(Self::certificates_pem));
        Self::parse(pem)
    }

    /// Reads a key file. Only its owner may have access, or also its group if root owns it.
    ///
    /// # Errors
    /// See [`FileError`].
    pub fn read(path: &Path) -> Result<Self, FileError> {
        let pem = read_file(path)?;
        let file = fs::metadata(path).map_err(|error| FileError::Read(path.to_owned(), error))?;
        let forbidden = if file.uid() == 0 { 0o037 } else { 0o077 };
        if file.mode() & forbidden != 0 {
            return Err(FileError::Exposed(path.to_owned(), file.mode() & 0o777));
        }
        Self::parse(pem).map_err(|invalid| invalid.in_file(path))
    }

    fn parse(pem: String) -> Result<Self, Invalid> {
        let chain = Identity::parse(&pem)?.chain().to_vec();
        let authorities = chain.iter().map_while(|der| {
            let (_, parsed) = parse_x509_certificate(der).ok()?;
            parsed.is_ca().then(|| (der, parsed.subject() == parsed.issuer()))
        });
        let root = authorities.filter(|(_, is_root)| *is_root).map(|(der, _)| der.clone()).next();
        let root = root
            .ok_or_else(|| Invalid::new("not a cluster key; create one with: prkdb auth init"))?;
        Ok(Self { pem, chain, root })
    }

    /// Returns the content of the key file, with the private key.
    pub fn expose(&self) -> &str {
        &self.pem
    }

    /// Returns the certificates of the authority and of those that it has renewed.
    pub fn chain(&self) -> &[Certificate] {
        &self.chain
    }

    /// Returns [`Self::chain`] as PEM.
    pub fn certificates_pem(&self) -> String {
        self.sections().collect()
    }

    fn sections(&self) -> impl Iterator<Item = String> {
        const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
        const END: &str = "-----END CERTIFICATE-----";
        let bodies = self.pem.split(BEGIN).skip(1).filter_map(|rest| rest.split_once(END));
        bodies.map(|(body, _)| [BEGIN, body, END, "\n"].concat())
    }

    /// Returns the path to the oldest authority as PEM. Java wants each certificate followed by its issuer, so the
    /// self-signed ones of renewed keys are left out.
    fn path_pem(&self) -> String {
        let is_on_path = |der: &Certificate| {
            let is_root =
                parse_x509_certificate(der).is_ok_and(|(_, it)| it.subject() == it.issuer());
            !is_root || Some(der) == self.chain.last()
        };
        let sections = self.chain.iter().zip(self.sections());
        sections.filter_map(|(der, section)| is_on_path(der).then_some(section)).collect()
    }

    /// Returns the fingerprint for new tokens.
    pub fn fingerprint(&self) -> Fingerprint {
        Fingerprint::of(&self.root)
    }

    /// Returns the fingerprints of [`Self::chain`].
    pub fn fingerprints(&self) -> Vec<Fingerprint> {
        self.chain.iter().map(|certificate| Fingerprint::of(certificate)).collect()
    }

    /// Makes a private key and its certificate, valid for ten years at most. Returns both and the authority's
    /// certificates as PEM. Only a node's certificate is good for a server; it names `hosts`.
    ///
    /// # Errors
    /// A host is not ASCII, or a user has a reserved name.
    pub fn issue(
        &self,
        holder: &Holder,
        hosts: &[String],
        now_ms: i64,
        lifetime: Duration,
    ) -> Result<String, Invalid> {
        let (name, hosts) = match holder {
            Holder::Node => (NODE, [hosts, &[CLUSTER_NAME.to_owned()]].concat()),
            Holder::Admin => (ADMIN, Vec::new()),
            Holder::User(name) if name.contains(' ') => {
                return Err(Invalid::new("a user name cannot contain a space"));
            }
            Holder::User(name) => (name.as_str(), Vec::new()),
        };
        let mut params = params(name, hosts, now_ms, lifetime)?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if *holder == Holder::Node {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        let key = KeyPair::generate().map_err(Invalid::new)?;
        // A token knows the authority by its self-signed certificate, so a node shows all of them.
        let issuers =
            if *holder == Holder::Node { self.certificates_pem() } else { self.path_pem() };
        Ok([key.serialize_pem(), self.sign(&params, &key)?, issuers].concat())
    }

    fn sign(&self, params: &CertificateParams, key: &KeyPair) -> Result<String, Invalid> {
        let own = KeyPair::try_from(&private_key(&self.pem)?).map_err(Invalid::new)?;
        let issuer = Issuer::from_ca_cert_der(&self.root, own).map_err(Invalid::new)?;
        Ok(params.signed_by(key, &issuer).map_err(Invalid::new)?.pem())
    }
}

/// Certificates begin a day ago, for machines whose clocks are behind.
fn params(
    name: &str,
    hosts: Vec<String>,
    now_ms: i64,
    lifetime: Duration,
) -> Result<CertificateParams, Invalid> {
    let mut params = CertificateParams::new(hosts).map_err(Invalid::new)?;
    let now = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_millis(now_ms.unsigned_abs());
    params.not_before = now - DAY;
    params.not_after = now + lifetime.min(LIFETIME_MAX);
    params.distinguished_name.push(DnType::CommonName, name);
    params.use_authority_key_identifier_extension = true;
    Ok(params)
}

impl fmt::Debug for ClusterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterKey").finish_non_exhaustive()
    }
}
