//! `az://` against Azurite. Only in a long run, because its installation takes minutes.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};

use aws_lc_rs::hmac;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use odradek_common::remote::StoreErrorKind::{Denied, NotFound};
use odradek_common::remote::{StoreCredentials, StoreLocation};

use crate::{contract, install, list, open, settings, wait_until};

const ACCOUNT: &str = "tests";
const KEY: &[u8] = b"the key of the account";
const CONTAINER: &str = "odradek";

struct AzuriteServer(Child);

impl Drop for AzuriteServer {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Returns the response.
fn create_container(port: u16) -> std::io::Result<String> {
    let date = jiff::Timestamp::now().strftime("%a, %d %b %Y %T GMT");
    let headers = format!("x-ms-date:{date}\nx-ms-version:2021-08-06\n");
    let signed = format!("PUT{}{headers}/{ACCOUNT}/{ACCOUNT}/{CONTAINER}\nrestype:container", "\n".repeat(12));
    let signature = BASE64.encode(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, KEY), signed.as_bytes()));
    let mut socket = TcpStream::connect(("127.0.0.1", port))?;
    write!(
        socket,
        "PUT /{ACCOUNT}/{CONTAINER}?restype=container HTTP/1.0\r\nHost: 127.0.0.1:{port}\r\nContent-Length: 0\r\n{}\
         Authorization: SharedKey {ACCOUNT}:{signature}\r\n\r\n",
        headers.replace('\n', "\r\n")
    )?;
    let mut response = String::new();
    socket.read_to_string(&mut response)?;
    Ok(response)
}

#[tokio::test]
#[ignore = "long: servers of other projects"]
async fn the_emulator_keeps_the_contract_and_its_refusals_are_named() {
    let Some(repository) = install("azurite") else { return };
    let dir = tempfile::tempdir().unwrap();
    let port = crate::ports::free_port();
    let server = Command::new(repository.join("target/interop/azurite/node_modules/.bin/azurite-blob"))
        .args(["--blobHost", "127.0.0.1", "--blobPort", &port.to_string()])
        .args(["--inMemoryPersistence", "--disableTelemetry", "--silent"])
        .env("AZURITE_ACCOUNTS", format!("{ACCOUNT}:{}", BASE64.encode(KEY)))
        .current_dir(&dir)
        .stdout(Stdio::null())
        .spawn();
    let _server = AzuriteServer(server.unwrap());
    wait_until("Azurite listens", || TcpStream::connect(("127.0.0.1", port)).is_ok());
    let created = create_container(port).unwrap();
    assert!(created.starts_with("HTTP/1.1 201"), "{created}");
    let store = |container: &str, key: &[u8]| {
        let location =
            StoreLocation::Azure { account: ACCOUNT.into(), container: container.into(), prefix: "our/prefix".into() };
        let keys = StoreCredentials::Keys { id: None, secret: BASE64.encode(key), session_token: None };
        open(&settings(location, Some(&format!("http://127.0.0.1:{port}/{ACCOUNT}")), Some(keys)))
    };
    contract::check(&*store(CONTAINER, KEY)).await;
    assert_eq!(list(&*store(CONTAINER, b"another key"), "").await.unwrap_err().kind, Denied);
    assert_eq!(list(&*store("missing", KEY), "").await.unwrap_err().kind, NotFound);
}
