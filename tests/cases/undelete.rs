//! Deleted topics that return.
