//! `sat delay`: a delay line between TUN devices, for kernels with or without netem.
//!
//! The caller opens the devices with `IFF_VNET_HDR` and segmentation offload, so a packet has up to 64 KiB, and nobody computes
//! its checksum. All packets wait equally long, so one queue keeps them in order. The program ends with its standard input.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{ErrorKind, Read, Write};
use std::net::Ipv4Addr;
use std::num::NonZeroU64;
use std::os::fd::{FromRawFd, RawFd};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

use crate::{Args, Res, say};

/// The size of `virtio_net_hdr`, which precedes each packet.
const HEADER_BYTES: usize = 10;
const PACKET_BYTES_MAX: usize = HEADER_BYTES + (1 << 16);
const DESTINATION_AT: usize = HEADER_BYTES + 16;

struct Device {
    address: Ipv4Addr,
    file: File,
}

struct Packet<'a> {
    due: Instant,
    to: &'a File,
    buffer: Vec<u8>,
    length: usize,
}

struct DelayLine<'a> {
    devices: &'a [Device],
    delay: Duration,
    waiting: VecDeque<Packet<'a>>,
    spare_buffers: Vec<Vec<u8>>,
}

pub fn delay(a: &Args) -> Res<()> {
    let devices: Vec<Device> = a.str("devices", "").split(',').map(device).collect::<Res<_>>()?;
    let delay =
        Duration::from_micros(a.num("micros", 500).try_into().map_err(|_| "--micros takes a number from 0 up")?);
    let mut line = DelayLine { devices: &devices, delay, waiting: VecDeque::new(), spare_buffers: Vec::new() };
    rustix::thread::set_current_timer_slack(Some(NonZeroU64::MIN))?;
    let input = std::io::stdin();
    let mut polled: Vec<_> = devices.iter().map(|device| PollFd::new(&device.file, PollFlags::IN)).collect();
    polled.push(PollFd::new(&input, PollFlags::IN));
    say("READY");
    loop {
        let timeout = line.deliver()?.map(Timespec::try_from).transpose()?;
        match poll(&mut polled, timeout.as_ref()) {
            Err(Errno::INTR) => continue,
            outcome => outcome?,
        };
        for (number, _) in polled.iter().enumerate().filter(|(_, polled)| !polled.revents().is_empty()) {
            let Some(device) = devices.get(number) else { return Ok(()) };
            line.receive(&device.file)?;
        }
    }
}

fn device(text: &str) -> Res<Device> {
    let wrong = || format!("--devices takes ADDRESS=DESCRIPTOR,... of inherited TUN devices, not {text}");
    let (address, descriptor) = text.split_once('=').ok_or_else(wrong)?;
    let descriptor: RawFd = descriptor.parse().map_err(|_| wrong())?;
    if !std::fs::read_link(format!("/proc/self/fd/{descriptor}")).is_ok_and(|path| path.ends_with("net/tun")) {
        return Err(wrong().into());
    }
    // SAFETY: the descriptor is open, and nothing else in this program opens or closes a TUN device.
    #[allow(unsafe_code)]
    let file = unsafe { File::from_raw_fd(descriptor) };
    rustix::io::ioctl_fionbio(&file, true)?;
    Ok(Device { address: address.parse().map_err(|_| wrong())?, file })
}

impl DelayLine<'_> {
    /// Queues the next packet of a device. One to no other device, such as an announcement of IPv6, has no receiver.
    fn receive(&mut self, mut from: &File) -> Res<()> {
        let now = Instant::now();
        let mut buffer = self.spare_buffers.pop().unwrap_or_else(|| vec![0; PACKET_BYTES_MAX]);
        let length = match from.read(&mut buffer) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => 0,
            outcome => outcome?,
        };
        let is_ipv4 = length >= DESTINATION_AT + 4 && buffer[HEADER_BYTES] >> 4 == 4;
        let destination = &buffer[DESTINATION_AT..DESTINATION_AT + 4];
        match self.devices.iter().find(|device| is_ipv4 && device.address.octets() == destination) {
            Some(to) => self.waiting.push_back(Packet { due: now + self.delay, to: &to.file, buffer, length }),
            None => self.spare_buffers.push(buffer),
        }
        Ok(())
    }

    /// Passes on the packets that are due, and returns the time until the next one is.
    fn deliver(&mut self) -> Res<Option<Duration>> {
        while let Some(mut packet) = self.waiting.pop_front_if(|packet| packet.due <= Instant::now()) {
            packet.to.write_all(&packet.buffer[..packet.length])?;
            self.spare_buffers.push(packet.buffer);
        }
        Ok(self.waiting.front().map(|packet| packet.due.saturating_duration_since(Instant::now())))
    }
}
