//! `odradek cluster roll`.
