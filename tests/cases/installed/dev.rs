//! `odradek dev`: a cluster in one process.
