//! Connections, and the few requests and responses that the meter encodes by hand.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use crate::{Res, security};

/// A request under construction, big-endian.
pub struct Buf(pub Vec<u8>);

impl Buf {
    /// A frame with request header v1: api key, version, correlation id, client id.
    pub fn request(api_key: i16, version: i16, correlation: i32) -> Self {
        let mut b = Self(vec![0; 4]);
        b.i16(api_key).i16(version).i32(correlation).string("sat");
        b
    }
    pub fn i8(&mut self, v: i8) -> &mut Self {
        self.0.push(v as u8);
        self
    }
    pub fn i16(&mut self, v: i16) -> &mut Self {
        self.0.extend(v.to_be_bytes());
        self
    }
    pub fn i32(&mut self, v: i32) -> &mut Self {
        self.0.extend(v.to_be_bytes());
        self
    }
    pub fn i64(&mut self, v: i64) -> &mut Self {
        self.0.extend(v.to_be_bytes());
        self
    }
    pub fn string(&mut self, s: &str) -> &mut Self {
        self.i16(s.len() as i16);
        self.0.extend(s.as_bytes());
        self
    }
    pub fn bytes(&mut self, s: &[u8]) -> &mut Self {
        self.i32(s.len() as i32);
        self.0.extend(s);
        self
    }
    pub fn frame(mut self) -> Vec<u8> {
        let n = (self.0.len() - 4) as i32;
        self.0[..4].copy_from_slice(&n.to_be_bytes());
        self.0
    }
}

/// A response being read.
pub struct Cur<'a>(pub &'a [u8]);

impl<'a> Cur<'a> {
    pub fn take(&mut self, n: usize) -> &'a [u8] {
        let (a, b) = self.0.split_at(n);
        self.0 = b;
        a
    }
    pub fn i8(&mut self) -> i8 {
        self.take(1)[0] as i8
    }
    pub fn i16(&mut self) -> i16 {
        i16::from_be_bytes(self.take(2).try_into().unwrap())
    }
    pub fn i32(&mut self) -> i32 {
        i32::from_be_bytes(self.take(4).try_into().unwrap())
    }
    pub fn i64(&mut self) -> i64 {
        i64::from_be_bytes(self.take(8).try_into().unwrap())
    }
    pub fn string(&mut self) -> String {
        let n = self.i16();
        if n < 0 { String::new() } else { String::from_utf8_lossy(self.take(n as usize)).into_owned() }
    }
    pub fn bytes(&mut self) -> &'a [u8] {
        let n = self.i32();
        if n < 0 { &[] } else { self.take(n as usize) }
    }
}

/// What the later versions of requests are made of: lengths are variable and one more, and each structure has tagged fields.
impl Buf {
    pub fn flexible(api_key: i16, version: i16) -> Self {
        let mut b = Self::request(api_key, version, 0);
        b.i8(0);
        b
    }
    pub fn length(&mut self, n: usize) -> &mut Self {
        let mut left = n + 1;
        while left >= 0x80 {
            self.0.push(left as u8 | 0x80);
            left >>= 7;
        }
        self.0.push(left as u8);
        self
    }
    pub fn compact(&mut self, s: &[u8]) -> &mut Self {
        self.length(s.len());
        self.0.extend(s);
        self
    }
}

impl Cur<'_> {
    pub fn length(&mut self) -> usize {
        let mut n = 0;
        let mut shift = 0;
        loop {
            let byte = self.i8() as u8;
            n |= usize::from(byte & 0x7f) << shift;
            shift += 7;
            if byte < 0x80 {
                return n.saturating_sub(1);
            }
        }
    }
    pub fn compact(&mut self) -> &[u8] {
        let n = self.length();
        self.take(n)
    }
}

pub struct Conn {
    pub stream: TcpStream,
    pub tls: Option<Box<security::TlsStream>>,
    pub buf: Vec<u8>,
}

impl Conn {
    pub fn open(addr: &str) -> Res<Self> {
        let to = std::net::ToSocketAddrs::to_socket_addrs(addr)?.next().ok_or("no address")?;
        let stream = TcpStream::connect_timeout(&to, Duration::from_secs(2))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(Duration::from_secs(60)))?;
        let mut conn = Self { stream, tls: None, buf: Vec::new() };
        security::secure(&mut conn, addr)?;
        Ok(conn)
    }
    pub fn send(&mut self, frame: &[u8]) -> Res<()> {
        match &mut self.tls {
            Some(tls) => Ok(tls.write_all(frame).and_then(|()| tls.flush())?),
            None => Ok(self.stream.write_all(frame)?),
        }
    }
    /// The next response's body, without its correlation id.
    pub fn recv(&mut self) -> Res<&[u8]> {
        let stream: &mut dyn Read = if let Some(tls) = &mut self.tls { tls } else { &mut self.stream };
        let mut n = [0; 4];
        stream.read_exact(&mut n)?;
        let n = u32::from_be_bytes(n) as usize;
        if self.buf.len() < n {
            self.buf.resize(n, 0);
        }
        stream.read_exact(&mut self.buf[..n])?;
        Ok(&self.buf[4..n])
    }
    pub fn call(&mut self, frame: Vec<u8>) -> Res<&[u8]> {
        self.send(&frame)?;
        self.recv()
    }
}

pub fn produce_frame(topic: &str, partition: i32, batch: &[u8], acks: i16, correlation: i32) -> Vec<u8> {
    let mut b = Buf::request(0, 8, correlation);
    b.i16(-1).i16(acks).i32(30_000).i32(1).string(topic).i32(1).i32(partition).bytes(batch);
    b.frame()
}

/// (error code, base offset) of a Produce v8 answer with one partition.
pub fn produce_answer(body: &[u8]) -> (i16, i64) {
    let mut c = Cur(body);
    c.i32();
    c.string();
    c.i32();
    c.i32();
    (c.i16(), c.i64())
}

/// Fetch v11, which is answered with the first byte. `rack` is empty for a client without one.
pub fn fetch_frame(topic: &str, at: &[(i32, i64)], max_bytes: i32, wait_ms: i32, rack: &str) -> Vec<u8> {
    let mut b = Buf::request(1, 11, 0);
    b.i32(-1).i32(wait_ms).i32(1).i32(max_bytes.saturating_mul(at.len() as i32)).i8(0).i32(0).i32(-1);
    b.i32(1).string(topic).i32(at.len() as i32);
    for (partition, offset) in at {
        b.i32(*partition).i32(-1).i64(*offset).i64(-1).i32(max_bytes);
    }
    b.i32(0).string(rack);
    b.frame()
}

/// One partition of a Fetch answer.
pub struct FetchedPartition<'a> {
    pub index: i32,
    pub error: i16,
    pub high_watermark: i64,
    /// The id of the broker that the client is to read from, or -1.
    pub preferred_replica: i32,
    pub batches: &'a [u8],
}

/// Calls `each` for each partition of a Fetch v11 answer, and returns the error of the whole.
pub fn fetch_answer<'a>(body: &'a [u8], mut each: impl FnMut(FetchedPartition<'a>)) -> i16 {
    let mut c = Cur(body);
    c.i32();
    let error = c.i16();
    c.i32();
    for _ in 0..c.i32() {
        c.string();
        for _ in 0..c.i32() {
            let index = c.i32();
            let error = c.i16();
            let high_watermark = c.i64();
            c.i64();
            c.i64();
            for _ in 0..c.i32() {
                c.i64();
                c.i64();
            }
            let preferred_replica = c.i32();
            each(FetchedPartition { index, error, high_watermark, preferred_replica, batches: c.bytes() });
        }
    }
    error
}

pub const UNKNOWN_TOPIC_OR_PARTITION: i16 = 3;
pub const NOT_LEADER_OR_FOLLOWER: i16 = 6;
