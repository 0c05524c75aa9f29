//! Resolvers, file systems and address families that differ from those of a laptop.
