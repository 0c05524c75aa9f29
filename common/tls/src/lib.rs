//! Key stores, certificates and the settings of TLS. The crate opens no socket and reads no clock.
