//! An empty crate that makes the features of libraries the same for `cargo build` and `cargo test`.
//!
//! Cargo counts the features that dev-dependencies ask for only when it builds tests, and compiles a library again, with all that uses
//! it, when its features differ. This crate names those dev-dependencies as ordinary ones. No program depends on it.
//! `repository::tidy` fails when a library is missing here.

// Otherwise Cargo reports them as unused.
use apache_avro as _;
use criterion as _;
use proptest as _;
