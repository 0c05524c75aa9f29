//! Keeps the congestion control `bbr` away from connections within one machine.
//!
//! `bbr` spaces a connection's segments by a timer, to keep the queues of a network short. The loopback interface has no such
//! queue, and the timers take most of a sender's processor time there. Connections to other machines keep the system's choice.

use std::os::fd::AsFd;

use rustix::net::sockopt::{set_tcp_congestion, tcp_congestion};

/// Every kernel has it, and permits it to every user.
const UNPACED: &str = "reno";

/// Call it for a socket whose peers are on this machine. Connections inherit the choice from their listener; that saves more than
/// a change after the handshake. An error only leaves the timers on.
pub(super) fn avoid(socket: impl AsFd) {
    if tcp_congestion(&socket).is_ok_and(|name| name.starts_with("bbr")) {
        let _ = set_tcp_congestion(&socket, UNPACED);
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn only_bbr_is_replaced() {
        for (before, after) in [("bbr", UNPACED), ("cubic", "cubic"), (UNPACED, UNPACED)] {
            let socket = TcpListener::bind("127.0.0.1:0").expect("a free port");
            // The kernel may lack an algorithm, or reserve it for root.
            if set_tcp_congestion(&socket, before).is_ok() {
                avoid(&socket);
                assert_eq!(tcp_congestion(&socket).expect("read"), after);
            }
        }
    }
}
