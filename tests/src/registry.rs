//! A client of one schema registry. It repeats nothing, so that cases see each answer.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use serde_json::{Value, json};

use crate::http;

#[derive(Clone)]
pub struct RegistryClient {
    address: String,
    /// Precedes each path.
    base_path: String,
    tls: Option<Arc<ClientConfig>>,
    authorization: Option<String>,
}

impl RegistryClient {
    /// `url` is `http://HOST:PORT`, with a path if the API has one.
    pub fn new(url: &str) -> Self {
        let rest = url.trim_start_matches("http://");
        let (address, base_path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        Self { address: address.to_owned(), base_path: base_path.to_owned(), tls: None, authorization: None }
    }

    /// Connects with TLS, and trusts the authority in this PEM file.
    pub fn trusting(self, authority: &Path) -> Result<Self> {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(&std::fs::read(authority)?)?)?;
        let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()));
        let config = builder.with_safe_default_protocol_versions()?.with_root_certificates(roots).with_no_client_auth();
        Ok(Self { tls: Some(Arc::new(config)), ..self })
    }

    pub fn with_password(&self, user: &str, password: &str) -> Self {
        let authorization = format!("Basic {}", STANDARD.encode(format!("{user}:{password}")));
        Self { authorization: Some(authorization), ..self.clone() }
    }

    pub fn with_token(&self, token: &str) -> Self {
        Self { authorization: Some(format!("Bearer {token}")), ..self.clone() }
    }

    pub fn url(&self) -> String {
        format!("{}://{}{}", if self.tls.is_some() { "https" } else { "http" }, self.address, self.base_path)
    }

    /// Returns the status and the body. A body of `null` is not sent.
    pub fn call(&self, method: &str, path: &str, body: Value) -> Result<(u16, Value)> {
        self.call_with_bytes(method, path, if body.is_null() { String::new() } else { body.to_string() }.as_bytes())
    }

    /// As [`Self::call`]. An answer that is no JSON is returned as a string.
    pub fn call_with_bytes(&self, method: &str, path: &str, body: &[u8]) -> Result<(u16, Value)> {
        let headers = [("host", self.address.as_str()), ("content-type", "application/vnd.schemaregistry.v1+json")];
        let headers = headers.into_iter().chain(self.authorization.as_deref().map(|value| ("authorization", value)));
        let headers = BTreeMap::from_iter(headers.map(|(name, value)| (name.to_owned(), value.to_owned())));
        let path = format!("{}{path}", self.base_path);
        let socket = http::connect(&self.address)?;
        let response = match &self.tls {
            Some(tls) => {
                let session = ClientConnection::new(tls.clone(), "localhost".try_into()?)?;
                http::exchange(StreamOwned::new(session, socket), method, &path, &headers, body)
            }
            None => http::exchange(socket, method, &path, &headers, body),
        };
        let response = response.with_context(|| format!("{method} {path}"))?;
        let status = response.status;
        let text = response.text()?;
        Ok((status, serde_json::from_str(&text).unwrap_or(Value::String(text))))
    }

    /// Fails unless the status is 200.
    pub fn ok(&self, method: &str, path: &str, body: Value) -> Result<Value> {
        let (status, answer) = self.call(method, path, body)?;
        ensure!(status == 200, "{method} {}{path}: {status} {answer}", self.url());
        Ok(answer)
    }

    pub fn get(&self, path: &str) -> Result<Value> {
        self.ok("GET", path, Value::Null)
    }

    /// Registers an Avro schema, and returns its id.
    pub fn register(&self, subject: &str, text: &str) -> Result<u32> {
        let answer = self.ok("POST", &format!("/subjects/{subject}/versions"), json!({"schema": text}))?;
        Ok(answer["id"].as_u64().with_context(|| format!("no id in {answer}"))?.try_into()?)
    }
}
