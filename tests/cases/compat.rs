//! The directories of released versions.
