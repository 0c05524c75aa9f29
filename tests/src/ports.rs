//! Free ports of the loopback interface. The tests of `common/stores` include this file too.

use std::cell::Cell;
use std::net::TcpListener;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

/// The port of a range that no node uses. Whoever listens there owns the range, among all test programs of this machine.
const CLAIM_OFFSET: u16 = 399;

thread_local! {
    static CLAIM: Cell<Option<TcpListener>> = const { Cell::new(None) };
}

/// A child that another case is starting holds a copy of the probe until its exec. Unlike a close, a shutdown ends the listening there too.
fn is_free(port: u16) -> bool {
    let Ok(probe) = TcpListener::bind(("127.0.0.1", port)) else { return false };
    let _ = std::net::TcpStream::from(std::os::fd::OwnedFd::from(probe)).shutdown(std::net::Shutdown::Both);
    true
}

/// A port of the loopback interface that nobody listens on. Below the range from which the kernel takes ports for
/// outgoing connections, so that a node that is down does not lose its port to one.
pub fn free_port() -> u16 {
    const FIRST: u16 = 12_000;
    const COUNT: u16 = 16_000;
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let spread = (std::process::id() as u16).wrapping_mul(97);
    for _ in 0..COUNT {
        let port = FIRST + spread.wrapping_add(NEXT.fetch_add(1, Ordering::Relaxed)) % COUNT;
        if is_free(port) {
            return port;
        }
    }
    panic!("no free port between {FIRST} and {}", FIRST + COUNT);
}

/// The first of `count` (99 at most) neighbouring free ports that also has `count` free ones 100, 200 and 300 above, and one 99
/// above. The ports of registries, from 320 above, lie in the same range. None is one that [`free_port`] gives. The range is the
/// calling case's until that ends or takes another, also while nothing listens there.
pub fn free_port_range(count: u16) -> u16 {
    const FIRST: u16 = 28_000;
    const RANGES: u16 = 11;
    /// With more cases at a time than ranges, a case waits for the end of another.
    const ATTEMPTS: u16 = 3_000;
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let spread = (std::process::id() as u16).wrapping_mul(7);
    for _ in 0..ATTEMPTS {
        let range = spread.wrapping_add(NEXT.fetch_add(1, Ordering::Relaxed)) % RANGES;
        let first = FIRST + range * 400;
        // Brokers, controllers, the metrics of both, and the console.
        if let Ok(claim) = TcpListener::bind(("127.0.0.1", first + CLAIM_OFFSET))
            && (0..count).all(|i| (0..4).all(|kind| is_free(first + kind * 100 + i)))
            && is_free(first + 99)
        {
            CLAIM.set(Some(claim));
            return first;
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    panic!("no {count} neighbouring free ports from {FIRST}");
}
