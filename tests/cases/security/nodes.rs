//! Certificates of nodes, and the permissions of gRPC calls.
