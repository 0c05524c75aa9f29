//! The texts of a node's configs by name, in a form that `Debug` may print.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Deref;

use super::security::is_secret_value;

pub(super) const HIDDEN: &str = "[hidden]";

/// Values by name. `Debug` hides the secret ones.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct ConfigValues(pub(super) BTreeMap<String, String>);

impl Deref for ConfigValues {
    type Target = BTreeMap<String, String>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl fmt::Debug for ConfigValues {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter().map(|(name, value)| (name, shown(name, value)))).finish()
    }
}

/// The value of a node's config, unless it is a secret.
pub(super) fn shown<'a>(name: &str, value: &'a str) -> &'a str {
    if is_secret_value(name, value) { HIDDEN } else { value }
}
