//! `sat limit`: the floor under every figure that a broker can reach on this machine.
//!
//! The floor of produce is a server that does only what a broker cannot avoid: it receives each request, checks the batch's
//! CRC, writes the batch from its receive buffer to the partition's file, and answers. One thread serves all connections, so it
//! needs no lock and no wake-up. Its client is that of `sat produce`. The floor of fetch is `sendfile` in a loop.

use std::fs::File;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, poll};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::produce::{ProduceLoad, ProduceTally};
use crate::{Args, Buf, Res, produce_frame, say};

/// A log continues in a new file after this size. Fresh pages cost more than overwritten ones.
const SEGMENT_BYTES: u64 = 1 << 30;
/// A receive buffer holds as many whole requests as fit into this size, and at least one.
const RECEIVE_BYTES: usize = 256 << 10;
const FETCHED_FILE_BYTES: u64 = 256 << 20;
const FETCH_BYTES: usize = 1 << 20;
/// In a batch: its CRC, and the first byte that the CRC covers.
const CRC_AT: usize = 17;
const COVERED_AT: usize = 21;

pub fn limit(a: &Args) -> Res<()> {
    let dir = a.str("dir", "/tmp");
    let only = a.str("only", "");
    if !["", "produce", "fetch"].contains(&only.as_str()) {
        return Err(format!("--only takes produce or fetch, not {only}").into());
    }
    if only != "fetch" {
        produce_floor(a, &dir)?;
    }
    if only != "produce" {
        fetch_floor(listen(a)?, &dir, a.duration(10)?)?;
    }
    Ok(())
}

/// CPU-seconds of the calling thread.
fn thread_cpu() -> f64 {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

/// A socket stays in the namespace of the thread that created it, so only a thread of its own moves there.
fn listen(a: &Args) -> Res<TcpListener> {
    let host = a.str("host", "127.0.0.1");
    let namespace = a.0.get("namespace").cloned();
    let binding = std::thread::spawn(move || -> Res<TcpListener> {
        if let Some(path) = namespace {
            let enter = |file: File| Ok(move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network))?);
            File::open(&path).and_then(enter).map_err(|error| format!("--namespace {path}: {error}"))?;
        }
        Ok(TcpListener::bind((host.as_str(), 0)).map_err(|error| format!("--host {host}: {error}"))?)
    });
    binding.join().map_err(|_| "the listener's thread panicked")?
}

/// A file without a name, which disappears when it is closed.
fn scratch_file(dir: &str) -> Res<File> {
    let path = format!("{dir}/sat-limit-{}", std::process::id());
    let file = File::options().create_new(true).read(true).write(true).open(&path);
    let file = file.map_err(|error| format!("{path}: {error}; --dir takes a directory that can be written"))?;
    std::fs::remove_file(&path)?;
    Ok(file)
}

/// The outcome of a run against the floor's server.
struct FloorRun {
    tally: ProduceTally,
    seconds: f64,
    server_cpu_seconds: f64,
    /// With its files.
    #[cfg_attr(not(test), allow(dead_code))]
    server: FloorServer,
}

fn run_against_floor(listener: TcpListener, load: &ProduceLoad, dir: &str, partitions: usize) -> Res<FloorRun> {
    let homes = vec![listener.local_addr()?.to_string(); partitions];
    let mut server = FloorServer::new(load, dir, partitions)?;
    let connections = load.connections;
    let serving = std::thread::spawn(move || -> Res<(f64, FloorServer)> {
        let streams: Vec<_> = listener.incoming().take(connections).collect::<Result<_, _>>()?;
        let before = thread_cpu();
        server.serve(streams)?;
        Ok((thread_cpu() - before, server))
    });
    let begun = Instant::now();
    let tally = load.run(&homes)?;
    let seconds = begun.elapsed().as_secs_f64();
    let (server_cpu_seconds, server) = serving.join().map_err(|_| "the server panicked")??;
    Ok(FloorRun { tally, seconds, server_cpu_seconds, server })
}

fn produce_floor(a: &Args, dir: &str) -> Res<()> {
    let load = ProduceLoad::new(a)?;
    let FloorRun { tally, seconds: took, server_cpu_seconds: cpu, .. } =
        run_against_floor(listen(a)?, &load, dir, a.num("partitions", 6).max(1) as usize)?;
    let gib = (tally.batches * load.batch.len() as u64) as f64 / f64::from(1 << 30);
    let records = (tally.batches * load.batch_records as u64) as f64;
    say(&format!(
        "{{\"run\":\"limit-produce\",\"mib_s\":{:.1},\"records_s\":{:.0},\"cpu_s_per_gib\":{:.3},\"cpu_s_per_million\":{:.3}}}",
        gib * 1024.0 / took,
        records / took,
        cpu / gib,
        cpu / records * 1e6
    ));
    Ok(())
}

/// Knows the one shape of the requests that it receives, so that it parses nothing.
struct FloorServer {
    dir: String,
    /// The last file of each partition, and its length.
    logs: Vec<(File, u64)>,
    /// Closed after the run: a broker deletes its files later, too.
    full_files: Vec<File>,
    request_bytes: usize,
    batch_at: usize,
    response: Vec<u8>,
    responses: Vec<u8>,
}

struct FloorConnection {
    stream: TcpStream,
    buffer: Vec<u8>,
    received: usize,
    served: usize,
}

impl FloorServer {
    fn new(load: &ProduceLoad, dir: &str, partitions: usize) -> Res<Self> {
        let request_bytes = produce_frame(&load.topic, 0, &load.batch, -1, 0).len();
        // Produce v8: the correlation id, one partition without an error, no throttle time.
        let mut response = Buf(vec![0; 4]);
        response.i32(0).i32(1).string(&load.topic).i32(1).i32(0).i16(0).i64(0).i64(-1).i64(0).i32(0).i16(-1).i32(0);
        Ok(Self {
            dir: dir.to_owned(),
            logs: (0..partitions).map(|_| Ok((scratch_file(dir)?, 0))).collect::<Res<_>>()?,
            full_files: Vec::new(),
            request_bytes,
            batch_at: request_bytes - load.batch.len(),
            response: response.frame(),
            responses: Vec::new(),
        })
    }

    /// Serves until all clients have closed their connections.
    fn serve(&mut self, streams: Vec<TcpStream>) -> Res<()> {
        let buffer_bytes = (RECEIVE_BYTES / self.request_bytes).max(1) * self.request_bytes;
        let mut open = Vec::new();
        for stream in streams {
            stream.set_nodelay(true)?;
            open.push(FloorConnection { stream, buffer: vec![0; buffer_bytes], received: 0, served: 0 });
        }
        while !open.is_empty() {
            let mut events: Vec<_> = open.iter().map(|one| PollFd::new(&one.stream, PollFlags::IN)).collect();
            poll(&mut events, None)?;
            let ready: Vec<_> = (0..events.len()).rev().filter(|index| !events[*index].revents().is_empty()).collect();
            for index in ready {
                if !self.receive(&mut open[index])? {
                    open.remove(index);
                }
            }
        }
        Ok(())
    }

    /// Receives once, appends the complete requests, and answers them with one write. `false`: the client has gone.
    fn receive(&mut self, connection: &mut FloorConnection) -> Res<bool> {
        let FloorConnection { stream, buffer, received, served } = connection;
        match stream.read(&mut buffer[*received..])? {
            0 => return Ok(false),
            bytes => *received += bytes,
        }
        self.responses.clear();
        for request in buffer[*served..*received].chunks_exact(self.request_bytes) {
            self.append(request)?;
            self.responses.extend_from_slice(&self.response);
            *served += request.len();
        }
        if served == received {
            (*served, *received) = (0, 0);
        }
        stream.write_all(&self.responses)?;
        Ok(true)
    }

    fn append(&mut self, request: &[u8]) -> Res<()> {
        let (head, batch) = request.split_at(self.batch_at);
        if crc32c::crc32c(&batch[COVERED_AT..]).to_be_bytes() != batch[CRC_AT..COVERED_AT] {
            return Err("a batch has a wrong CRC".into());
        }
        // The partition precedes the length of the batch.
        let partition = u32::from_be_bytes(head[head.len() - 8..head.len() - 4].try_into()?);
        let (file, length) = self.logs.get_mut(partition as usize).ok_or("no such partition")?;
        if *length >= SEGMENT_BYTES {
            self.full_files.push(std::mem::replace(file, scratch_file(&self.dir)?));
            *length = 0;
        }
        file.write_all_at(batch, *length)?;
        *length += batch.len() as u64;
        Ok(())
    }
}

fn fetch_floor(listener: TcpListener, dir: &str, duration: Duration) -> Res<()> {
    let file = scratch_file(dir)?;
    let batch = vec![7; 64 << 10];
    for at in (0..FETCHED_FILE_BYTES).step_by(batch.len()) {
        file.write_all_at(&batch, at)?;
    }
    let mut client = TcpStream::connect(listener.local_addr()?)?;
    let reading = std::thread::spawn(move || {
        let mut buffer = vec![0; FETCH_BYTES];
        while client.read(&mut buffer).is_ok_and(|bytes| bytes > 0) {}
    });
    let (stream, _) = listener.accept()?;
    let begun = Instant::now();
    let cpu_before = thread_cpu();
    let mut sent = 0;
    while begun.elapsed() < duration {
        sent += rustix::fs::sendfile(&stream, &file, Some(&mut (sent % FETCHED_FILE_BYTES)), FETCH_BYTES)? as u64;
    }
    let took = begun.elapsed().as_secs_f64();
    let cpu = thread_cpu() - cpu_before;
    drop(stream);
    reading.join().map_err(|_| "the reader panicked")?;
    let gib = sent as f64 / f64::from(1 << 30);
    say(&format!(
        "{{\"run\":\"limit-fetch\",\"mib_s\":{:.1},\"cpu_s_per_gib\":{:.3}}}",
        gib * 1024.0 / took,
        cpu / gib
    ));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_floor_writes_every_batch_that_it_acknowledges() {
        const BATCHES: u64 = 200;
        let dir = std::env::temp_dir();
        for batch_bytes in ["108", "4096", "300000"] {
            let args = |bytes: u64| {
                let words = [("batch-bytes", batch_bytes), ("seconds", "600"), ("bytes", &bytes.to_string())];
                Args(words.map(|(name, value)| (name.to_owned(), value.to_owned())).into())
            };
            let batch = ProduceLoad::new(&args(0)).unwrap().batch;
            let load = ProduceLoad::new(&args(BATCHES * batch.len() as u64)).unwrap();
            let FloorRun { tally, server, .. } =
                run_against_floor(listen(&args(0)).unwrap(), &load, dir.to_str().unwrap(), 3).unwrap();
            assert_eq!((tally.batches, tally.errors), (BATCHES, 0));
            let mut written = Vec::new();
            for (file, _) in &server.logs {
                assert!((&mut &*file).read_to_end(&mut written).unwrap() > 0, "a partition has no batch");
            }
            assert!(written == load.batch.repeat(BATCHES as usize), "{} bytes differ from the batches", written.len());
        }
    }
}
