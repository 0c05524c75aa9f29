//! The admin API, as other programs call it.
