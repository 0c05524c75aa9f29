//! The command line's commands on records and their rates.
