//! `odradek cluster backup`, `restore` and `diff`.
