//! A tool's `client.properties`: its security settings, and the cluster that they are meant for.
//!
//! The file may use Java's or librdkafka's names, and Kafka's config providers. Names without a meaning here are ignored, because
//! the same file usually serves an application too.

use std::fmt;
use std::path::{Path, PathBuf};

use odradek_common::config::{ClientConfig, ClientSecurity, ConfigSources, Properties, SaslLogin, SignInSettings};
use odradek_common::fs::Fs;

use crate::error::ClientError;
use crate::text::input::read_text_or_stdin;

/// Enough for a file with a whole bundle of trusted certificates.
const FILE_BYTES_MAX: u64 = 1 << 20;

#[derive(Clone, Debug)]
pub struct ClientSettings {
    pub path: PathBuf,
    /// `bootstrap.servers`, with commas.
    pub bootstrap: Option<String>,
    pub security: ClientSecurity,
    pub sign_in: Option<SignInSettings>,
}

impl ClientSettings {
    /// `variable` returns the environment's values for config providers.
    pub fn read(fs: &dyn Fs, path: &Path, variable: &dyn Fn(&str) -> Option<String>) -> Result<Self, ClientError> {
        let invalid = |error: &dyn fmt::Display| ClientError::usage(error.to_string().replace('\n', "; "));
        let text = read_text_or_stdin(fs, path, FILE_BYTES_MAX)
            .map_err(|error| ClientError::usage(format!("the client settings cannot be read: {error}")))?;
        let properties = Properties::parse(&text, &path.display().to_string()).map_err(|error| invalid(&error))?;
        let properties = properties.resolve(&ConfigSources { fs, variable }).map_err(|errors| invalid(&errors))?;
        let (config, _) = ClientConfig::from_properties(&properties).map_err(|errors| invalid(&errors))?;
        let bootstrap = Some(config.bootstrap_servers.join(",")).filter(|list| !list.is_empty());
        Ok(Self { path: path.to_owned(), bootstrap, security: config.security, sign_in: config.sign_in })
    }

    /// As `SASL_SSL`.
    pub fn protocol(&self) -> &'static str {
        self.security.protocol().name()
    }

    pub fn mechanism(&self) -> Option<&'static str> {
        Some(self.security.sasl.as_ref()?.mechanism().name())
    }

    /// The name in the login. The user behind a token or a certificate is known only to the cluster.
    pub fn user(&self) -> Option<&str> {
        self.security.sasl.as_ref().filter(|login| !matches!(login, SaslLogin::Scram { is_token: true, .. }))?.user()
    }
}
