//! Mechanisms of SASL, their failures and re-authentication.
