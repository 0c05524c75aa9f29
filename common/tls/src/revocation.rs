//! Parses certificate revocation lists (CRLs; RFC 5280, section 5), and looks up a certificate's status in them.
//!
//! A list applies only to the CA whose key has signed it. Its entries revoke certificates for as long as it is in the
//! files, even if it is outdated. A certificate is good only if a current list covers it. Partial lists (delta CRLs,
//! indirect ones, and those limited to some reasons) are rejected when they are read.

pub(crate) mod signing;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::OnceLock;

use odradek_common::time::Timestamp;
use x509_parser::extensions::{DistributionPointName, ParsedExtension};
use x509_parser::num_bigint::BigUint;
use x509_parser::time::ASN1Time;

use crate::constraints::TypedName;
use crate::name::{self, ComparableName};
use crate::{Certificate, TlsError, der, pem, signature, utc_text};

/// A revocation list is accepted this long before its issue time, as in Java, to tolerate clock skew.
const CLOCK_SKEW_MS: i64 = 15 * 60_000;

/// The expiry warning begins in the last twentieth of a revocation list's validity. CAs commonly publish the next list
/// with a tenth left.
const WARNING_DIVISOR: i64 = 20;

/// The revocation lists from all files of `ssl.crl.location`.
#[derive(Debug, Default)]
pub(crate) struct RevocationLists {
    lists: Vec<RevocationList>,
    /// The subjects of the trusted CAs that have no revocation list.
    unlisted: BTreeSet<String>,
    /// The issuers of lists that bear a trusted CA's name but are not signed by it.
    unsigned: BTreeSet<String>,
}

pub(crate) struct RevocationList {
    der: Vec<u8>,
    issuer: String,
    issuer_name: ComparableName,
    this_update: Timestamp,
    next_update: Timestamp,
    number: Option<BigUint>,
    scope: ListScope,
    /// The revocation time of each revoked certificate, keyed by serial number in the format of `Certificate::serial`.
    revoked: BTreeMap<String, Timestamp>,
    /// The public key that has signed the list, once verified. The key of a CA that is in neither store is known only
    /// after a peer has sent it.
    signer: OnceLock<Vec<u8>>,
}

/// Which of its issuer's certificates a revocation list covers. The default is all of them.
#[derive(Debug, Default, PartialEq, Eq)]
struct ListScope {
    /// If not empty, the list covers only certificates that name one of these distribution points.
    points: Vec<TypedName>,
    excludes_authorities: bool,
    excludes_others: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RevocationStatus {
    Good,
    Revoked(Timestamp),
    /// Revocation lists cover the certificate, but none of them is current.
    Outdated,
    /// No revocation list covers the certificate.
    Unknown,
}

/// A problem with the revocation lists that needs an operator's attention.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListProblem {
    /// True if certificates are currently being rejected because of this problem.
    pub is_refusing: bool,
    pub text: String,
}

impl RevocationLists {
    /// Matches revocation lists to the trusted CAs. Fails if lists name a trusted CA as their issuer, but it has signed
    /// none of them.
    pub fn new(lists: Vec<RevocationList>, trusted: &[Certificate]) -> Result<Self, TlsError> {
        let anchors = || trusted.iter().filter(|trusted| trusted.is_anchor());
        let is_forged = |list: &&RevocationList| {
            anchors().any(|anchor| anchor.subject_name == list.issuer_name)
                && !anchors().any(|anchor| list.is_of(anchor))
        };
        let forged: Vec<&RevocationList> = lists.iter().filter(is_forged).collect();

        let has_genuine =
            |name: &ComparableName| lists.iter().any(|list| list.issuer_name == *name && list.signer.get().is_some());
        if let Some(list) = forged.iter().find(|list| !has_genuine(&list.issuer_name)) {
            return Err(TlsError::new(format!(
                "ssl.crl.location: the list of {} is not signed by the trusted CA of that name, or that CA lacks \
                 cRLSign; get the list from the CA again",
                list.issuer
            )));
        }

        let unsigned = forged.iter().map(|list| list.issuer.clone()).collect();
        let unlisted = anchors().filter(|anchor| !lists.iter().any(|list| list.is_of(anchor)));
        let unlisted = unlisted.map(|anchor| anchor.subject.clone()).collect();
        Ok(Self { lists, unlisted, unsigned })
    }

    /// Returns the revocation status of `certificate`, which `issuer` must have signed.
    pub fn status(&self, certificate: &Certificate, issuer: &Certificate, now: Timestamp) -> RevocationStatus {
        let lists: Vec<&RevocationList> = self.lists.iter().filter(|list| list.is_of(issuer)).collect();
        let mut covering = lists.iter().filter(|list| list.scope.covers(certificate)).peekable();
        if let Some(since) = lists.iter().find_map(|list| list.revoked.get(&certificate.serial)) {
            RevocationStatus::Revoked(*since)
        } else if covering.peek().is_none() {
            RevocationStatus::Unknown
        } else if covering.any(|list| list.is_current(now)) {
            RevocationStatus::Good
        } else {
            RevocationStatus::Outdated
        }
    }

    /// Returns when the certificate was revoked, if one of `issuers` has both signed and revoked it.
    pub fn revocation_among(&self, certificate: &Certificate, issuers: &[Certificate]) -> Option<Timestamp> {
        self.lists.iter().find_map(|list| {
            let since = list.revoked.get(&certificate.serial)?;
            let has_signed = |issuer: &Certificate| signature::is_signed_by(&certificate.der, &issuer.public_key_der);
            issuers.iter().any(|issuer| list.is_of(issuer) && has_signed(issuer)).then_some(*since)
        })
    }

    /// Returns whether the certificate's CA has a revocation list, or `None` if that CA is not among `trusted`.
    pub fn has_list_for(&self, certificate: &Certificate, trusted: &[Certificate]) -> Option<bool> {
        let mut named = trusted.iter().filter(|trusted| trusted.subject_name == certificate.issuer_name);
        let issuer = named.find(|issuer| signature::is_signed_by(&certificate.der, &issuer.public_key_der))?;
        Some(self.lists.iter().any(|list| list.is_of(issuer)))
    }

    /// Fails if `next` replaces a revocation list with an older one, which would accept certificates that have been
    /// revoked since. Lists whose signer is not known yet are not compared.
    pub fn check_successor(&self, next: &Self) -> Result<(), TlsError> {
        for old in &self.lists {
            let Some(key) = old.signer.get() else { continue };
            let successors = next.lists.iter().filter(|new| new.has_subject_of(old) && new.is_signed_by(key));
            if successors.map(RevocationList::age).max().is_some_and(|newest| newest < old.age()) {
                return Err(TlsError::new(format!(
                    "ssl.crl.location: the list of {} is older than the one in use; install the CA's latest list",
                    old.issuer
                )));
            }
        }
        Ok(())
    }

    /// Returns the problems with these lists, the most serious first. `unlisted` names further CAs that have no list.
    pub fn problems(&self, mut unlisted: BTreeSet<String>, now: Timestamp) -> Vec<ListProblem> {
        unlisted.extend(self.unlisted.iter().cloned());
        let mut texts: Vec<(bool, String)> = Vec::new();

        for list in &self.lists {
            let is_better = |other: &RevocationList| {
                other.has_subject_of(list)
                    && other.signer == list.signer
                    && (other.is_current(now), other.next_update) > (list.is_current(now), list.next_update)
            };
            if !self.lists.iter().any(is_better) {
                texts.extend(list.problem(now));
            }
        }

        let lacking = |name: &String| format!("no list is signed by the CA {name}, so its certificates are refused");
        texts.extend(unlisted.iter().map(|name| (true, lacking(name))));
        let ignored = |name: &String| format!("a list of {name} is not signed by a trusted CA, and is ignored");
        texts.extend(self.unsigned.iter().map(|name| (false, ignored(name))));
        texts.sort_by_key(|(is_refusing, _)| !is_refusing);
        texts.into_iter().map(|(is_refusing, text)| ListProblem { is_refusing, text }).collect()
    }
}

impl RevocationList {
    /// Parses all revocation lists in a PEM or DER file, and fails if there is none.
    pub fn all_in(bytes: &[u8]) -> Result<Vec<Self>, TlsError> {
        let is_sequence = |element: &der::DerElement<'_>| element.tag == der::SEQUENCE;
        if let Some(all) = der::all_elements(bytes).filter(|all| !all.is_empty() && all.iter().all(is_sequence)) {
            return all.iter().map(|element| Self::parse(element.whole)).collect();
        }
        let text = odradek_common::text::decode(bytes).unwrap_or_else(|_| String::from_utf8_lossy(bytes).into_owned());
        pem::revocation_lists(&text)?.iter().map(|der| Self::parse(der)).collect()
    }

    fn parse(bytes: &[u8]) -> Result<Self, TlsError> {
        let Ok(([], parsed)) = x509_parser::parse_x509_crl(bytes) else {
            return Err(TlsError::new("it is corrupt, or is not a revocation list; get the list from its CA again"));
        };
        let issuer = name::rfc_2253(parsed.issuer());
        let refused = |what: &str| TlsError::new(format!("the list of {issuer} {what}"));
        let partial =
            || refused("is a delta, is indirect, or has an unknown critical extension; use the CA's complete list");
        let time = |at: ASN1Time| Timestamp(at.timestamp().saturating_mul(1000));

        if !signature::is_supported(bytes) {
            return Err(refused(
                "is signed with an algorithm that is not supported, such as SHA-1; sign it with SHA-256",
            ));
        }
        let next_update = parsed.next_update().ok_or_else(|| refused("has no nextUpdate; issue it with one"))?;

        let mut scope = ListScope::default();
        for extension in parsed.extensions() {
            match (extension.parsed_extension(), extension.oid.to_id_string().as_str()) {
                (ParsedExtension::IssuingDistributionPoint(point), _) => {
                    if point.indirect_crl || point.only_some_reasons.is_some() || point.only_contains_attribute_certs {
                        return Err(partial());
                    }
                    scope.excludes_authorities = point.only_contains_user_certs;
                    scope.excludes_others = point.only_contains_ca_certs;
                    if let Some(name) = &point.distribution_point {
                        scope.points = Some(point_names(name)).filter(|names| !names.is_empty()).ok_or_else(partial)?;
                    }
                }
                // These OIDs are the delta CRL indicator, and an issuing distribution point that could not be parsed.
                (_, "2.5.29.27" | "2.5.29.28") => return Err(partial()),
                _ if extension.critical => return Err(partial()),
                _ => {}
            }
        }

        let entries = || parsed.iter_revoked_certificates();
        if entries().any(|entry| entry.extensions().iter().any(|extension| extension.critical)) {
            return Err(partial());
        }
        // x509-parser reports unreadable entries as absent, so compare with a count from the DER.
        if entries().count() != count_entries(bytes) {
            return Err(refused("has a malformed entry; issue it again"));
        }

        Ok(Self {
            der: bytes.to_vec(),
            issuer_name: ComparableName::of(parsed.issuer()),
            this_update: time(parsed.last_update()),
            next_update: time(next_update),
            number: parsed.crl_number().cloned(),
            scope,
            revoked: entries()
                .map(|one| (hex::encode(one.serial().to_bytes_be()), time(one.revocation_date)))
                .collect(),
            signer: OnceLock::new(),
            issuer,
        })
    }

    fn is_of(&self, issuer: &Certificate) -> bool {
        self.issuer_name == issuer.subject_name
            && !issuer.limits.excludes_lists
            && self.is_signed_by(&issuer.public_key_der)
    }

    /// Returns true if `key` has signed this list. A success is cached, so that a large list is not hashed in every
    /// handshake.
    fn is_signed_by(&self, key: &[u8]) -> bool {
        match self.signer.get() {
            Some(signer) => signer == key,
            None => signature::is_signed_by(&self.der, key) && self.signer.get_or_init(|| key.to_vec()) == key,
        }
    }

    fn has_subject_of(&self, other: &Self) -> bool {
        self.issuer_name == other.issuer_name && self.scope == other.scope
    }

    /// Returns a sort key that is larger for a newer list: the CRL number, then the issue time.
    fn age(&self) -> (Option<&BigUint>, Timestamp) {
        (self.number.as_ref(), self.this_update)
    }

    fn is_current(&self, now: Timestamp) -> bool {
        (self.this_update.0.saturating_sub(CLOCK_SKEW_MS)..=self.next_update.0).contains(&now.0)
    }

    /// Describes this list's problem if it is outdated, not yet valid or about to expire. The `bool` is true if
    /// certificates are being rejected.
    fn problem(&self, now: Timestamp) -> Option<(bool, String)> {
        let issuer = &self.issuer;
        let end = utc_text(self.next_update);
        let lifetime_ms = self.next_update.0.saturating_sub(self.this_update.0);
        if now > self.next_update {
            Some((true, format!("the list of {issuer} is outdated since {end}, so its certificates are refused")))
        } else if !self.is_current(now) {
            let start = utc_text(self.this_update);
            Some((true, format!("the list of {issuer} is not valid before {start}, so its certificates are refused")))
        } else if self.next_update.0.saturating_sub(now.0) < lifetime_ms / WARNING_DIVISOR {
            Some((false, format!("the list of {issuer} expires on {end}; its certificates are refused from then on")))
        } else {
            None
        }
    }
}

impl fmt::Debug for RevocationList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the list of {} with {} entries", self.issuer, self.revoked.len())
    }
}

impl ListScope {
    /// Returns true if the scope includes `certificate`. The issuer's name always counts as one of a certificate's
    /// distribution points.
    fn covers(&self, certificate: &Certificate) -> bool {
        let is_excluded = if certificate.is_authority { self.excludes_authorities } else { self.excludes_others };
        let of_issuer = TypedName::Directory(certificate.issuer_name.clone());
        let is_named = |point: &TypedName| certificate.list_points.contains(point) || *point == of_issuer;
        !is_excluded && (self.points.is_empty() || self.points.iter().any(is_named))
    }
}

/// Returns the names of a distribution point. A name that is relative to the issuer yields none.
pub(crate) fn point_names(point: &DistributionPointName<'_>) -> Vec<TypedName> {
    match point {
        DistributionPointName::FullName(names) => names.iter().filter_map(TypedName::of).collect(),
        DistributionPointName::NameRelativeToCRLIssuer(_) => Vec::new(),
    }
}

/// Counts the entries of a DER-encoded list. They are the third sequence of its signed part, after the algorithm and
/// the issuer.
fn count_entries(list: &[u8]) -> usize {
    let Some([signed]) = der::fields(list) else { return 0 };
    let entries = der::elements(signed.content).filter(|field| field.tag == der::SEQUENCE).nth(2);
    entries.map_or(0, |entries| der::elements(entries.content).count())
}
