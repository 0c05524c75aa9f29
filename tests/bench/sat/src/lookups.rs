//! `sat lookup`: a thread for each connection asks a schema registry for ids in turn, one request at a time.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Instant;

use crate::{Args, Res, say};

pub fn lookup(a: &Args) -> Res<()> {
    let url = a.str("url", "http://127.0.0.1:8081");
    let rest = url.strip_prefix("http://").ok_or("--url takes http://HOST:PORT[/PATH]")?;
    let (address, base_path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let request = |id| format!("GET {base_path}/schemas/ids/{id} HTTP/1.1\r\nhost: {address}\r\naccept: */*\r\n\r\n");
    let requests = Vec::from_iter((1..=a.num("ids", 1).max(1)).map(request));
    let begun = Instant::now();
    let until = begun + a.duration(10)?;
    let answered = std::thread::scope(|scope| {
        let start = |_| scope.spawn(|| ask_until(address, &requests, until));
        let threads = Vec::from_iter((0..a.num("connections", 16)).map(start));
        threads.into_iter().map(|thread| thread.join().map_err(|_| "a thread panicked")?).sum::<Res<u64>>()
    })?;
    say(&format!("{{\"run\":\"lookup\",\"requests\":{answered},\"seconds\":{:.3}}}", begun.elapsed().as_secs_f64()));
    Ok(())
}

/// Returns the number of answers. Any status but 200 is an error.
fn ask_until(address: &str, requests: &[String], until: Instant) -> Res<u64> {
    let mut connection = BufReader::new(TcpStream::connect(address)?);
    connection.get_ref().set_nodelay(true)?;
    let mut answered = 0;
    let mut line = String::new();
    let mut body = Vec::new();
    for request in requests.iter().cycle().take_while(|_| Instant::now() < until) {
        connection.get_mut().write_all(request.as_bytes())?;
        line.clear();
        connection.read_line(&mut line)?;
        if !line.starts_with("HTTP/1.1 200") {
            return Err(format!("the registry answers {:?}", line.trim_end()).into());
        }
        let mut length = None;
        while line.len() > "\r\n".len() {
            line.clear();
            connection.read_line(&mut line)?;
            if let Some((name, value)) = line.split_once(':')
                && name.eq_ignore_ascii_case("content-length")
            {
                length = Some(value.trim().parse()?);
            }
        }
        body.resize(length.ok_or("an answer has no content-length")?, 0);
        connection.read_exact(&mut body)?;
        answered += 1;
    }
    Ok(answered)
}
