//! A client of HTTP/1.1 with one connection for each request. It sends any header, also a wrong `Host`.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context, Result};

const SILENCE_MAX: Duration = Duration::from_secs(120);

pub struct HttpResponse {
    pub status: u16,
    pub headers: Vec<(String, String)>,
    pub body: Box<dyn BufRead + Send>,
}

impl HttpResponse {
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(found, _)| found == name).map(|(_, value)| value.as_str())
    }

    pub fn text(self) -> Result<String> {
        Ok(io::read_to_string(self.body)?)
    }
}

pub fn get(address: &str, path: &str, headers: &[(&str, &str)]) -> Result<HttpResponse> {
    let headers = [("host", address)].into_iter().chain(headers.iter().copied());
    send(address, "GET", path, &headers.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(), &[])
}

/// A path with a query.
pub fn url(path: &str, query: &[(&str, &str)]) -> String {
    format!("{path}?{}", encode_form(query))
}

/// `application/x-www-form-urlencoded`.
pub fn encode_form(fields: &[(impl AsRef<str>, impl AsRef<str>)]) -> String {
    let encode = |text: &str| {
        let mut encoded = String::with_capacity(text.len());
        for byte in text.bytes() {
            if byte.is_ascii_alphanumeric() || b"-._*".contains(&byte) {
                encoded.push(char::from(byte))
            } else {
                encoded += &format!("%{byte:02X}");
            }
        }
        encoded
    };
    let pairs = fields.iter().map(|(name, value)| format!("{}={}", encode(name.as_ref()), encode(value.as_ref())));
    pairs.collect::<Vec<_>>().join("&")
}

pub fn send(
    address: &str,
    method: &str,
    path: &str,
    headers: &BTreeMap<String, String>,
    body: &[u8],
) -> Result<HttpResponse> {
    exchange(connect(address)?, method, path, headers, body)
}

pub(crate) fn connect(address: &str) -> Result<TcpStream> {
    let stream = TcpStream::connect(address).with_context(|| format!("connect to {address}"))?;
    stream.set_read_timeout(Some(SILENCE_MAX))?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

pub(crate) fn exchange(
    mut stream: impl Read + Write + Send + 'static,
    method: &str,
    path: &str,
    headers: &BTreeMap<String, String>,
    body: &[u8],
) -> Result<HttpResponse> {
    let lines: String = headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
    let head =
        format!("{method} {path} HTTP/1.1\r\nconnection: close\r\ncontent-length: {}\r\n{lines}\r\n", body.len());
    stream.write_all(head.as_bytes())?;
    // The server may refuse a request before it has read the body.
    let _ = stream.write_all(body);

    let mut reader = BufReader::new(stream);
    let first = line(&mut reader)?;
    let status = first.split(' ').nth(1).and_then(|code| code.parse().ok()).context("no status line")?;
    let mut headers = Vec::new();
    while let Some((name, value)) = line(&mut reader)?.split_once(':') {
        headers.push((name.to_ascii_lowercase(), value.trim().to_owned()));
    }
    let body: Box<dyn BufRead + Send> = match headers.iter().find(|(name, _)| name == "content-length") {
        Some((_, length)) => Box::new(reader.take(length.parse()?)),
        None if headers.iter().any(|(name, _)| name == "transfer-encoding") => {
            Box::new(BufReader::new(ChunkReader { reader, left: Some(0) }))
        }
        None => Box::new(reader),
    };
    Ok(HttpResponse { status, headers, body })
}

fn line(reader: &mut impl BufRead) -> io::Result<String> {
    let mut line = String::new();
    match reader.read_line(&mut line)? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(line.trim_end().to_owned()),
    }
}

/// Reads a chunked body. A body without its last chunk is an error.
struct ChunkReader<R> {
    reader: R,
    /// The rest of the current chunk; `None` after the last one.
    left: Option<u64>,
}

impl<R: BufRead> Read for ChunkReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.left == Some(0) {
            let size = line(&mut self.reader)?;
            if !size.is_empty() {
                self.left = Some(u64::from_str_radix(&size, 16).map_err(io::Error::other)?).filter(|size| *size > 0);
            }
        }
        let Some(left) = &mut self.left else { return Ok(0) };
        match self.reader.by_ref().take(*left).read(buffer)? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            count => {
                *left -= count as u64;
                Ok(count)
            }
        }
    }
}
