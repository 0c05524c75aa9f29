//! The login of the console.
