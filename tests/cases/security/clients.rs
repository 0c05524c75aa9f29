//! Real clients, tools and frameworks on a secured cluster.
