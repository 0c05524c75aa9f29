//! The Debian package, its units and its man pages.
