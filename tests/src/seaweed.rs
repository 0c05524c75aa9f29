//! A real S3 server on free loopback ports: SeaweedFS, which `interop/install` provides.
//!
//! The tests of `common/stores` include this file too, so it uses only the standard library, `tempfile` and `ports`.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// The one bucket that exists.
pub const BUCKET: &str = "odradek";
/// The id and the secret of a key that may read, write, list and delete, but not create buckets.
pub const WRITER: (&str, &str) = ("writer", "writer-secret");
/// A key that may read and list.
pub const READER: (&str, &str) = ("reader", "reader-secret");

/// A master may take a minute to make the first volumes.
const START_TIMEOUT: Duration = Duration::from_secs(150);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Ends the server when standard input closes, which also happens if the test is killed.
const GUARD: &str = r#""$@" </dev/null & echo $! >pid; read -r _; kill -9 $!; wait"#;

/// Dropping it ends the server and removes its files.
pub struct SeaweedServer {
    /// As `http://127.0.0.1:PORT`. Requests name the bucket in the path.
    pub endpoint: String,
    guard: Child,
    ports: Vec<u16>,
    dir: tempfile::TempDir,
}

impl SeaweedServer {
    /// Returns when the bucket accepts writes. `tests/interop/install seaweedfs` must have succeeded.
    pub fn start(repository: &Path) -> io::Result<Self> {
        let dir = tempfile::Builder::new().prefix("odradek-seaweed-").tempdir()?;
        let user = |(id, secret): (&str, &str), actions: &str| {
            format!(
                r#"{{"name":"{id}","credentials":[{{"accessKey":"{id}","secretKey":"{secret}"}}],"actions":[{actions}]}}"#
            )
        };
        let users = [user(WRITER, r#""Read","List","Write""#), user(READER, r#""Read","List""#)].join(",");
        fs::write(dir.path().join("users.json"), format!(r#"{{"identities":[{users}]}}"#))?;
        let options =
            ["s3", "filer", "master", "volume"].map(|part| [format!("{part}.port"), format!("{part}.port.grpc")]);
        let options = options.as_flattened();
        let ports = Vec::from_iter(options.iter().map(|_| crate::ports::free_port()));
        let log = File::create(dir.path().join("log"))?;
        let guard = Command::new("sh")
            .args(["-c", GUARD, "sh"])
            .arg(repository.join("tests/interop/seaweedfs/run"))
            .args(["-master.volumeSizeLimitMB=256", "-volume.max=64"])
            .args(options.iter().zip(&ports).map(|(option, port)| format!("-{option}={port}")))
            .current_dir(dir.path())
            .stdin(Stdio::piped())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()?;
        let server = Self { endpoint: format!("http://127.0.0.1:{}", ports[0]), guard, ports, dir };
        server.wait_until_writable()?;
        Ok(server)
    }

    /// Stops the process, or lets it go on.
    #[allow(dead_code)]
    pub fn set_paused(&self, is_paused: bool) -> io::Result<()> {
        let signal = if is_paused { "STOP" } else { "CONT" };
        let status =
            Command::new("sh").args(["-c", r#"kill -s "$0" "$(cat pid)""#, signal]).current_dir(&self.dir).status()?;
        if status.success() { Ok(()) } else { Err(io::Error::other("SeaweedFS has ended")) }
    }

    /// The first write creates the bucket. A new master waits 15 s before it gives the bucket volumes.
    fn wait_until_writable(&self) -> io::Result<()> {
        let s3 = self.ports[0];
        let filer = self.ports[2];
        let volumes = self.ports[6];
        let began = Instant::now();
        for (port, request, body, expected) in [
            // Until the volume server runs, the master has no place for a write.
            (volumes, "GET /status".to_owned(), String::new(), "200"),
            (filer, format!("PUT /buckets/{BUCKET}/first"), "x".repeat(4096), "201"),
            (filer, format!("DELETE /buckets/{BUCKET}/first"), String::new(), "204"),
            (s3, format!("GET /{BUCKET}"), String::new(), "403"),
        ] {
            while !exchange(port, &request, &body).is_ok_and(|response| response.split(' ').nth(1) == Some(expected)) {
                if began.elapsed() > START_TIMEOUT {
                    let log = fs::read_to_string(self.dir.path().join("log"))?;
                    return Err(io::Error::other(format!("SeaweedFS does not serve {request}:\n{log}")));
                }
                std::thread::sleep(POLL_INTERVAL);
            }
        }
        Ok(())
    }
}

impl Drop for SeaweedServer {
    fn drop(&mut self) {
        // This closes its standard input.
        let _ = self.guard.wait();
        // No option moves these sockets.
        for (part, port) in ["s3", "filer", "master", "volume"].iter().zip(self.ports.iter().skip(1).step_by(2)) {
            let _ = fs::remove_file(format!("/tmp/seaweedfs-{part}-grpc-{port}.sock"));
        }
    }
}

/// Returns the response's status line. The volume server often keeps the connection open after its response.
fn exchange(port: u16, request: &str, body: &str) -> io::Result<String> {
    let mut socket = TcpStream::connect(("127.0.0.1", port))?;
    socket.set_read_timeout(Some(Duration::from_secs(10)))?;
    let length = body.len();
    let text = format!("{request} HTTP/1.0\r\nHost: 127.0.0.1:{port}\r\nContent-Length: {length}\r\n\r\n{body}");
    socket.write_all(text.as_bytes())?;
    let mut response = String::new();
    BufReader::new(socket).read_line(&mut response)?;
    Ok(response)
}
