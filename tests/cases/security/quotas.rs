//! Throttled clients.
