//! Outages, and the lines that the nodes' logs have for them.
