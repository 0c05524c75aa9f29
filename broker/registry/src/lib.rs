//! The decisions of the schema registry.
