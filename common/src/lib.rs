//! Types that all other crates share: newtypes for offsets, epochs and ids, Kafka's error codes, configuration with Kafka's
//! names and defaults, regular expressions in Kafka's dialects, access to the disk (`Fs`), time, and seeded randomness.
//!
//! This crate uses no other crate of the project, no async runtime, no clock and no global randomness. Time and randomness
//! are arguments. Only `bulk` reads a clock, which no result depends on.

pub mod api_error;
pub mod assertions;
pub mod bulk;
pub mod config;
pub mod control_groups;
pub mod dead_letters;
pub mod delays;
pub mod error_code;
pub mod fs;
pub mod meta_properties;
pub mod pattern;
pub mod quorum_properties;
pub mod quota;
pub mod remote;
pub mod rng;
pub mod security;
pub mod seeded_bugs;
pub mod text;
pub mod time;
pub mod types;
pub mod unread;

pub use api_error::ApiError;
pub use error_code::ErrorCode;
pub use types::*;
