//! The parsed fields of an X.509 certificate, for verification, principals, metrics and listings. Parsing verifies
//! nothing.

use std::net::IpAddr;

use aws_lc_rs::digest::{SHA256, digest};
use odradek_common::security::NodeName;
use odradek_common::time::Timestamp;
use rustls::pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{GeneralName, ParsedExtension, X509Extension};
use x509_parser::public_key::PublicKey;
use x509_parser::x509::{SubjectPublicKeyInfo, X509Version};

use crate::constraints::{NameConstraints, TypedName};
use crate::name::ComparableName;
use crate::policies::PolicyRules;
use crate::revocation::point_names;
use crate::{TlsError, der, name, pem};

pub(crate) const DAY_MS: i64 = 86_400_000;

/// The DER tag of a certificate's `extensions` field.
const EXTENSIONS: u8 = 0xa3;

const NAME_CONSTRAINTS: &str = "2.5.29.30";

/// The OIDs of extensions that restrict or name a certificate's subject. If one of these is malformed, the certificate
/// is invalid even if the extension is not critical.
const BINDING_EXTENSIONS: [&str; 9] = [
    "2.5.29.15",
    "2.5.29.17",
    "2.5.29.19",
    "2.5.29.32",
    "2.5.29.33",
    "2.5.29.36",
    "2.5.29.37",
    "2.5.29.54",
    "2.16.840.1.113730.1.1",
];

/// Netscape's and Microsoft's obsolete Server Gated Cryptography key usages, which Java accepts in place of
/// `serverAuth`.
const GATED_CRYPTOGRAPHY: [&str; 2] = ["2.16.840.1.113730.4.1", "1.3.6.1.4.1.311.10.3.3"];

/// A parsed X.509 certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    pub der: CertificateDer<'static>,
    /// The subject's distinguished name, formatted as Java prints it (RFC 2253).
    pub subject: String,
    pub issuer: String,
    /// The subject's most specific common name (CN).
    pub common_name: Option<String>,
    pub dns_names: Vec<String>,
    pub addresses: Vec<IpAddr>,
    pub uris: Vec<String>,
    /// The cluster node that the certificate's URIs identify, or `None` if they identify none or several.
    pub node: Option<NodeName>,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
    /// True if the certificate has the basic constraint `CA:TRUE`.
    pub is_authority: bool,
    /// The serial number, in hex.
    pub serial: String,
    /// A description of the public key, such as `RSA 2048` or `ECDSA P-256`.
    pub key_kind: String,
    pub(crate) emails: Vec<String>,
    pub(crate) subject_attributes: Vec<(String, String)>,
    pub(crate) subject_der: Vec<u8>,
    pub(crate) issuer_der: Vec<u8>,
    /// The DER encoding of the `SubjectPublicKeyInfo`.
    pub(crate) public_key_der: Vec<u8>,
    pub(crate) limits: CertificateLimits,
    pub(crate) subject_name: ComparableName,
    pub(crate) issuer_name: ComparableName,
    /// The values of the subject's `emailAddress` attributes.
    pub(crate) subject_emails: Vec<String>,
    /// The subject alternative names of all types.
    pub(crate) typed_names: Vec<TypedName>,
    pub(crate) name_constraints: Option<NameConstraints>,
    pub(crate) policies: PolicyRules,
    /// The names of the certificate's CRL distribution points.
    pub(crate) list_points: Vec<TypedName>,
    pub(crate) key_id: Option<Vec<u8>>,
}

/// The restrictions that a certificate's extensions impose. The default value has none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CertificateLimits {
    /// True for X.509 versions 1 and 2, which have no extensions.
    pub is_before_v3: bool,
    pub intermediates_max: Option<u32>,
    pub excludes_issuing: bool,
    pub excludes_servers: bool,
    pub excludes_clients: bool,
    pub excludes_signing: bool,
    pub excludes_lists: bool,
    /// True if the certificate is malformed by Java's rules, for example because an extension is repeated, invalid, or
    /// critical and unknown.
    pub is_irregular: bool,
}

impl Certificate {
    pub fn parse(der: &[u8]) -> Result<Self, TlsError> {
        match x509_parser::parse_x509_certificate(der) {
            Ok(([], parsed)) => Ok(Self::of(der, &parsed)),
            _ => Err(TlsError::new("a certificate is corrupt or is not X.509; export it again")),
        }
    }

    /// Parses all certificates in a PEM text, and fails if there is none. Keys and other blocks are skipped.
    pub fn all_in_pem(text: &str) -> Result<Vec<Self>, TlsError> {
        pem::certificates(text)?.iter().map(|der| Self::parse(der)).collect()
    }

    pub fn pem(&self) -> String {
        pem::encode("CERTIFICATE", &self.der)
    }

    /// Returns the DNS names followed by the IP addresses of the subject alternative names.
    pub fn hosts(&self) -> Vec<String> {
        self.dns_names.iter().cloned().chain(self.addresses.iter().map(IpAddr::to_string)).collect()
    }

    /// Returns the number of days until the certificate expires, which is negative once it has.
    pub fn days_left(&self, now: Timestamp) -> f64 {
        self.not_after.0.saturating_sub(now.0) as f64 / DAY_MS as f64
    }

    pub fn is_valid_at(&self, now: Timestamp) -> bool {
        (self.not_before.0..=self.not_after.0).contains(&now.0)
    }

    /// Returns the SHA-256 fingerprint, formatted as keytool and openssl print it.
    pub fn fingerprint(&self) -> String {
        digest(&SHA256, &self.der).as_ref().iter().map(|byte| format!("{byte:02X}")).collect::<Vec<_>>().join(":")
    }

    pub(crate) fn is_self_issued(&self) -> bool {
        self.subject_name == self.issuer_name
    }

    pub(crate) fn may_issue(&self) -> bool {
        self.is_authority && !self.limits.excludes_issuing && !self.limits.is_before_v3
    }

    /// Returns true if this certificate can act as a trust anchor for others. Old CAs have v1 certificates, which
    /// cannot state their purpose. Unlike in Java, those must be self-issued, so that the holder of a trusted v1
    /// certificate cannot issue certificates for other principals.
    pub(crate) fn is_anchor(&self) -> bool {
        self.may_issue() || (self.limits.is_before_v3 && self.is_self_issued())
    }

    /// Returns the DNS names, addresses, URIs and email addresses among the subject alternative names.
    pub(crate) fn alternative_names(&self) -> Vec<String> {
        [self.hosts(), self.uris.clone(), self.emails.clone()].concat()
    }

    fn of(der: &[u8], parsed: &X509Certificate<'_>) -> Self {
        let subject_attributes = name::attributes(parsed.subject());
        let common_name = subject_attributes.iter().find(|(keyword, _)| keyword == "CN");
        let mut certificate = Self {
            der: der.to_vec().into(),
            subject: name::rfc_2253(parsed.subject()),
            issuer: name::rfc_2253(parsed.issuer()),
            common_name: common_name.map(|(_, text)| text.clone()),
            dns_names: Vec::new(),
            addresses: Vec::new(),
            uris: Vec::new(),
            node: None,
            not_before: Timestamp(parsed.validity().not_before.timestamp().saturating_mul(1000)),
            not_after: Timestamp(parsed.validity().not_after.timestamp().saturating_mul(1000)),
            is_authority: false,
            serial: hex::encode(parsed.serial.to_bytes_be()),
            key_kind: key_kind(parsed.public_key()),
            emails: Vec::new(),
            subject_attributes,
            subject_der: parsed.subject().as_raw().to_vec(),
            issuer_der: parsed.issuer().as_raw().to_vec(),
            public_key_der: parsed.public_key().raw.to_vec(),
            limits: CertificateLimits {
                is_before_v3: parsed.version() != X509Version::V3,
                is_irregular: !is_regular(der, parsed),
                ..CertificateLimits::default()
            },
            subject_name: ComparableName::of(parsed.subject()),
            issuer_name: ComparableName::of(parsed.issuer()),
            subject_emails: parsed
                .subject()
                .iter_email()
                .filter_map(|email| Some(email.as_str().ok()?.to_owned()))
                .collect(),
            typed_names: Vec::new(),
            name_constraints: None,
            policies: PolicyRules::default(),
            list_points: Vec::new(),
            key_id: None,
        };

        parsed.extensions().iter().for_each(|extension| certificate.add_extension(extension));

        let mut nodes = certificate.uris.iter().filter_map(|uri| NodeName::from_uri(uri));
        certificate.node = nodes.next().filter(|first| nodes.all(|other| other == *first));
        certificate
    }

    /// Records one extension. A critical extension makes the certificate irregular unless Java's path validation
    /// supports it.
    fn add_extension(&mut self, extension: &X509Extension<'_>) {
        let limits = &mut self.limits;
        let id = extension.oid.to_id_string();
        match extension.parsed_extension() {
            _ if id == NAME_CONSTRAINTS => self.name_constraints = Some(NameConstraints::parse(extension.value)),
            ParsedExtension::BasicConstraints(constraints) => {
                (self.is_authority, limits.intermediates_max) = (constraints.ca, constraints.path_len_constraint);
            }
            ParsedExtension::KeyUsage(usage) => {
                limits.excludes_issuing = !usage.key_cert_sign();
                limits.excludes_signing = !usage.digital_signature();
                limits.excludes_lists = !usage.crl_sign();
            }
            ParsedExtension::ExtendedKeyUsage(usage) => {
                let is_gated = usage.other.iter().any(|other| GATED_CRYPTOGRAPHY.contains(&&*other.to_id_string()));
                limits.excludes_servers |= !usage.any && !usage.server_auth && !is_gated;
                limits.excludes_clients |= !usage.any && !usage.client_auth;
            }
            ParsedExtension::SubjectAlternativeName(names) => {
                names.general_names.iter().for_each(|name| self.add_name(name));
            }
            ParsedExtension::ParseError { .. } if BINDING_EXTENSIONS.contains(&id.as_str()) => {
                limits.is_irregular = true
            }
            other if self.policies.add(other, extension.critical) => {}
            _ if extension.critical => limits.is_irregular = true,
            ParsedExtension::NSCertType(kinds) => {
                limits.excludes_servers |= !kinds.ssl_server();
                limits.excludes_clients |= !kinds.ssl_client();
            }
            ParsedExtension::CRLDistributionPoints(points) => {
                let names = points.iter().filter_map(|point| point.distribution_point.as_ref());
                self.list_points = names.flat_map(point_names).collect();
            }
            ParsedExtension::SubjectKeyIdentifier(key_id) => self.key_id = Some(key_id.0.to_vec()),
            _ => {}
        }
    }

    fn add_name(&mut self, name: &GeneralName<'_>) {
        self.typed_names.extend(TypedName::of(name));
        match *name {
            GeneralName::DNSName(host) => self.dns_names.push(host.to_owned()),
            GeneralName::URI(uri) => self.uris.push(uri.to_owned()),
            GeneralName::RFC822Name(email) => self.emails.push(email.to_owned()),
            GeneralName::IPAddress(bytes) => {
                let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
                self.addresses.extend(v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)));
            }
            GeneralName::Invalid(..) => self.limits.is_irregular = true,
            _ => {}
        }
    }
}

/// Returns false for a certificate that Java would refuse to parse.
fn is_regular(bytes: &[u8], parsed: &X509Certificate<'_>) -> bool {
    let has_critical_names = parsed.subject_alternative_name().is_ok_and(|names| names.is_some_and(|all| all.critical));
    // x509-parser reports unreadable extensions as absent, so look for them in the DER directly.
    let has_extensions = der::fields(bytes).is_some_and(|[signed]| {
        der::elements(signed.content).any(|field| field.tag == EXTENSIONS && field.content.len() > 2)
    });
    parsed.extensions_map().is_ok()
        && has_extensions != parsed.extensions().is_empty()
        && (parsed.version() == X509Version::V3 || !has_extensions)
        && parsed.signature_algorithm.algorithm == parsed.tbs_certificate.signature.algorithm
        && (parsed.subject().iter().next().is_some() || has_critical_names)
}

fn key_kind(key: &SubjectPublicKeyInfo<'_>) -> String {
    let algorithm = key.algorithm.algorithm.to_id_string();
    let curve = key.algorithm.parameters.as_ref().and_then(|curve| Some(curve.as_oid().ok()?.to_id_string()));
    let known = match (algorithm.as_str(), curve.as_deref(), key.parsed()) {
        (_, _, Ok(PublicKey::RSA(rsa))) => {
            let modulus: Vec<u8> = rsa.modulus.iter().copied().skip_while(|byte| *byte == 0).collect();
            let bits = modulus.len() * 8 - modulus.first().map_or(0, |top| top.leading_zeros() as usize);
            return format!("RSA {bits}");
        }
        (_, Some("1.2.840.10045.3.1.7"), _) => "ECDSA P-256",
        (_, Some("1.3.132.0.34"), _) => "ECDSA P-384",
        (_, Some("1.3.132.0.35"), _) => "ECDSA P-521",
        ("1.2.840.10045.2.1", ..) => "ECDSA on a rare curve",
        ("1.3.101.112", ..) => "Ed25519",
        ("1.3.101.113", ..) => "Ed448",
        ("1.2.840.10040.4.1", ..) => "DSA",
        ("1.2.840.113549.1.1.10", ..) => "RSASSA-PSS",
        _ => return algorithm,
    };
    known.to_owned()
}

/// Formats a timestamp like `2031-05-17 09:30:00 UTC`.
pub fn utc_text(at: Timestamp) -> String {
    match time::OffsetDateTime::from_unix_timestamp(at.0.div_euclid(1000)) {
        Ok(at) => format!("{} {:02}:{:02}:{:02} UTC", at.date(), at.hour(), at.minute(), at.second()),
        Err(_) => format!("{} ms after 1970", at.0),
    }
}
