//! The nodes' own logs: formats, levels, and users' text in them.
