//! The mechanisms of SASL, for servers and clients. The crate opens no socket and reads no clock.
