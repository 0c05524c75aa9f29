//! The languages of schemas.
