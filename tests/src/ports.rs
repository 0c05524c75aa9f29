//! Free ports of the loopback interface. The tests of `common/stores` include this file too.

use std::sync::atomic::{AtomicU16, Ordering};

/// A port of the loopback interface that nobody listens on. Below the range from which the kernel takes ports for
/// outgoing connections, so that a node that is down does not lose its port to one.
pub fn free_port() -> u16 {
    const FIRST: u16 = 12_000;
    const COUNT: u16 = 16_000;
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let spread = (std::process::id() as u16).wrapping_mul(97);
    for _ in 0..COUNT {
        let port = FIRST + spread.wrapping_add(NEXT.fetch_add(1, Ordering::Relaxed)) % COUNT;
        if std::net::TcpListener::bind(("127.0.0.1", port)).is_ok() {
            return port;
        }
    }
    panic!("no free port between {FIRST} and {}", FIRST + COUNT);
}

/// The first of `count` (99 at most) neighbouring free ports that also has `count` free ones 100, 200 and 300 above, and one 99
/// above. None is one that [`free_port`] gives.
pub fn free_port_range(count: u16) -> u16 {
    const FIRST: u16 = 28_000;
    const RANGES: u16 = 11;
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let spread = (std::process::id() as u16).wrapping_mul(7);
    let is_free = |port| std::net::TcpListener::bind(("127.0.0.1", port)).is_ok();
    for _ in 0..RANGES {
        let first = FIRST + spread.wrapping_add(NEXT.fetch_add(1, Ordering::Relaxed)) % RANGES * 400;
        // Brokers, controllers, the metrics of both, and the console.
        if (0..count).all(|i| (0..4).all(|kind| is_free(first + kind * 100 + i))) && is_free(first + 99) {
            return first;
        }
    }
    panic!("no {count} neighbouring free ports from {FIRST}");
}
