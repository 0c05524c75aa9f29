//! TLS and SASL on the world's sockets, and the decisions of the authorizer, as brokers, controllers and clients share them.

pub mod authorizer;
pub mod sasl;
pub mod tls;
