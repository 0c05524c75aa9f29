//! Arguments of `odradek cert revoke`.

use std::path::PathBuf;

use clap::{ArgGroup, Args as ClapArgs};

use super::CertificateName;

#[derive(Debug, ClapArgs)]
#[command(
    group = ArgGroup::new("what").required(true).multiple(true).args(["holders", "file", "serial", "refresh"]),
    after_help = "\
Examples:
  odradek cert revoke --refresh            an empty list, before the nodes name it in ssl.crl.location
  odradek cert revoke user:alice
  odradek cert revoke --file old.pem       a certificate that was renewed since

The list is crl.pem, beside the CA. Nodes with this file in ssl.crl.location refuse the certificates, and close their
connections within seconds. Copy it to nodes on other machines. A revocation is final: issue a new certificate instead."
)]
pub struct CertRevokeArgs {
    /// broker:ID, controller:ID or user:NAME, for the certificate that is in its file now.
    #[arg(value_name = "HOLDER")]
    pub holders: Vec<CertificateName>,
    /// A PEM file with a certificate of this CA. Can be repeated.
    #[arg(long, value_name = "FILE")]
    pub file: Vec<PathBuf>,
    /// The serial number of a certificate, in hex. Can be repeated.
    #[arg(long, value_name = "HEX")]
    pub serial: Vec<String>,
    /// Sign the list again, or create it, even without a new entry.
    #[arg(long)]
    pub refresh: bool,
    /// The directory of the CA. Default: certs, beside the client.properties.
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// The validity period of the list. Once it expires, nodes reject all certificates. Default: that of the CA.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=36_500))]
    pub days: Option<u32>,
    /// Show the list without writing it.
    #[arg(long)]
    pub dry_run: bool,
}
