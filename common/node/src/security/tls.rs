//! TLS on the world's sockets, with certificates that are replaced while the process runs.
