//! The tar archive, the Python wheel and `cargo install`.
