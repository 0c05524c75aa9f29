//! Clusters with TLS, SASL, ACLs and quotas.

mod acls;
mod administration;
mod clients;
mod commands;
mod configs;
mod console;
mod grants;
mod kerberos;
mod listeners;
pub mod nodes;
mod quotas;
pub mod sasl;
mod sign_in;
mod tls;
