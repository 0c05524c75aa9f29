//! Writes the certificate revocation list of an [`Authority`].
//!
//! While one CA replaces another, a single file holds the lists of both. Only the list of the signing CA changes.

use std::collections::BTreeMap;

use odradek_common::time::Timestamp;
use rcgen::{CertificateRevocationListParams, Issuer, KeyIdMethod, KeyPair, RevokedCertParams};
use x509_parser::num_bigint::BigUint;

use super::RevocationList;
use crate::{Authority, Certificate, TlsError, Validity, pem, private_key_in_pem, signature};

/// The next version of a CA's revocation list, before it is signed.
pub struct RevocationDraft<'a> {
    authority: &'a Authority,
    number: BigUint,
    revoked: BTreeMap<String, Timestamp>,
    /// The lists of other CAs in the same file, which are written back unchanged.
    others: Vec<RevocationList>,
}

impl<'a> RevocationDraft<'a> {
    /// Starts from the CA's existing list in `file`, if any. Lists of other CAs are kept only if those CAs are in
    /// `trusted`.
    pub fn new(authority: &'a Authority, file: Option<&[u8]>, trusted: &[Certificate]) -> Result<Self, TlsError> {
        let own = authority.certificate();
        if own.limits.excludes_lists {
            return Err(TlsError::new(format!(
                "the CA {} lacks the key usage cRLSign; issue its certificate again with it, or replace the CA",
                own.subject
            )));
        }

        let mut draft = Self { authority, number: BigUint::default(), revoked: BTreeMap::new(), others: Vec::new() };
        let lists = file.map(RevocationList::all_in).transpose()?.unwrap_or_default();
        let is_trusted = |list: &RevocationList| list.is_of(own) || trusted.iter().any(|other| list.is_of(other));
        if let Some(list) = lists.first().filter(|_| !lists.iter().any(is_trusted)) {
            return Err(TlsError::new(format!(
                "its list of {} is not signed by this CA; restore the file, or remove it to begin an empty list",
                list.issuer
            )));
        }

        for list in lists.into_iter().filter(is_trusted) {
            if list.is_of(own) {
                draft.number = draft.number.max(list.number.unwrap_or_default());
                draft.revoked.extend(list.revoked);
            } else {
                draft.others.push(list);
            }
        }
        Ok(draft)
    }

    /// Returns true if this CA issued `certificate`, and can therefore revoke it. The CA's own certificate does not
    /// count.
    pub fn is_issuer_of(&self, certificate: &Certificate) -> bool {
        let own = self.authority.certificate();
        certificate.der != own.der && signature::is_signed_by(&certificate.der, &own.public_key_der)
    }

    /// Returns true if another CA's list in the file revokes `certificate`.
    pub fn is_revoked_by_other(&self, certificate: &Certificate) -> bool {
        let mut of_issuer = self.others.iter().filter(|list| list.issuer_name == certificate.issuer_name);
        of_issuer.any(|list| list.revoked.contains_key(&certificate.serial))
    }

    /// Revokes a serial number, given in hex as openssl or keytool print it. Returns it in the format of
    /// [`Certificate::serial`].
    pub fn revoke(&mut self, serial: &str, now: Timestamp) -> Result<String, TlsError> {
        let digits = serial.trim().trim_start_matches("serial=").trim_start_matches("0x").replace(':', "");
        let is_hex = digits.len() <= 42 && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
        let number = BigUint::parse_bytes(digits.as_bytes(), 16).filter(|_| is_hex).ok_or_else(|| {
            TlsError::new("a serial number has at most 20 bytes in hex, as `openssl x509 -noout -serial` prints it")
        })?;
        let serial = hex::encode(number.to_bytes_be());
        self.revoked.entry(serial.clone()).or_insert(now);
        Ok(serial)
    }

    /// Returns the revocation time of each revoked certificate, keyed by serial number.
    pub fn revoked(&self) -> &BTreeMap<String, Timestamp> {
        &self.revoked
    }

    /// Signs the list, and returns the PEM text of the whole file, including the lists of other CAs.
    pub fn sign(&self, validity: Validity) -> Result<String, TlsError> {
        let failed = |error: rcgen::Error| TlsError::new(format!("the revocation list cannot be signed: {error}"));
        let date = |at: Timestamp| {
            time::OffsetDateTime::from_unix_timestamp(at.0.div_euclid(1000)).map_err(|_| failed(rcgen::Error::Time))
        };
        let entry = |(serial, at): (&String, &Timestamp)| {
            Ok(RevokedCertParams {
                serial_number: BigUint::parse_bytes(serial.as_bytes(), 16).unwrap_or_default().to_bytes_be().into(),
                revocation_time: date(*at)?,
                reason_code: None,
                invalidity_date: None,
            })
        };

        let own = self.authority.certificate();
        let parameters = CertificateRevocationListParams {
            this_update: date(validity.not_before)?,
            next_update: date(validity.not_after)?,
            crl_number: (&self.number + 1u8).to_bytes_be().into(),
            issuing_distribution_point: None,
            revoked_certs: self.revoked.iter().map(entry).collect::<Result<_, TlsError>>()?,
            key_identifier_method: own.key_id.clone().map_or(KeyIdMethod::Sha256, KeyIdMethod::PreSpecified),
        };

        let key = KeyPair::try_from(private_key_in_pem(self.authority.key_pem().expose(), None)?).map_err(failed)?;
        let list = parameters.signed_by(&Issuer::from_ca_cert_der(&own.der, key).map_err(failed)?).map_err(failed)?;
        let all = std::iter::once(list.der().as_ref()).chain(self.others.iter().map(|other| other.der.as_slice()));
        Ok(all.map(|der| pem::encode("X509 CRL", der)).collect())
    }
}
