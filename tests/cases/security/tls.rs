//! Listeners with TLS: key stores, renewal and failed handshakes.
