//! Clusters with nodes of two versions.
