//! A controller and brokers in one process, for `odradek dev` and for a container with both roles.
