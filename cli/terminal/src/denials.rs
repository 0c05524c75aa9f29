//! Completes the error of a refused connection, login or permission with its remedy.

use odradek_client::access::rights::{grant_flags, short_principal};
use odradek_client::error::{ClientError, Denial, ErrorKind};

use crate::Context;
use crate::output::quote;

const GRANT: &str = "odradek acl grant";
const CHECK: &str = "odradek acl check";

/// `grant` has the flags of `odradek acl grant`, and `flag` names the client settings. The result is no denial any more, so it gets
/// no second remedy.
pub fn explain(context: &Context, error: ClientError, grant: &str, flag: &str) -> ClientError {
    let path = context.client_settings().map(|settings| settings.path.display());
    let remedy = match (error.denial(), path) {
        (None, _) => return error,
        (Some(Denial::Permission), _) => {
            let known = Some(grant_flags(&error.missing_rights)).filter(|grants| !grants.is_empty());
            let grants = known.unwrap_or_else(|| vec![grant.to_owned()]);
            let commands = Vec::from_iter(grants.iter().map(|grant| format!("`{}`", command(context, grant))));
            format!("an administrator can allow it: {}; {}", commands.join(" and "), deny_hint(context, &grants))
        }
        (Some(_), Some(path)) => format!("the settings are in {path} ({flag})"),
        (Some(_), None) => format!("give the cluster's client.properties with {flag} FILE"),
    };
    ClientError::failed(format!("{}; {remedy}", error.message.trim_end_matches('.')))
}

/// The error of a command whose items have failed with these errors of Kafka. If one was denied, the error gets its remedy too.
pub fn of_items<'a>(errors: impl IntoIterator<Item = &'a str>, message: String) -> ClientError {
    let is_denied = errors.into_iter().any(|name| ErrorKind::of_name(name) == ErrorKind::Denied(Denial::Permission));
    if is_denied { ClientError::denied(Denial::Permission, message) } else { ClientError::failed(message) }
}

/// The command that grants these rights to the user of the context.
pub fn command(context: &Context, grant: &str) -> String {
    format!("{GRANT} {} {grant}", user_word(context))
}

/// A broker's refusal does not say whether an ALLOW is missing or a DENY applies.
fn deny_hint(context: &Context, grants: &[String]) -> String {
    let check = match grants {
        // A check takes single names.
        [grant] if !grant.contains('*') => format!("{CHECK} {} {grant}", user_word(context)),
        _ => CHECK.to_owned(),
    };
    if context.client_settings().and_then(|settings| settings.mechanism()) == Some("OAUTHBEARER") {
        format!(
            "a DENY for the user or one of its groups overrides that, and `{check}` shows the deciding ACL, with --member-of \
             for each group in `odradek whoami`"
        )
    } else {
        format!("a DENY overrides that, and `{check}` shows the deciding ACL")
    }
}

fn user_word(context: &Context) -> String {
    let is_anonymous = context.client_settings().is_none_or(|settings| !settings.security.has_identity());
    match context.user() {
        Some(user) => word_for(&format!("User:{user}")),
        None if is_anonymous => "ANONYMOUS".to_owned(),
        None => "USER".to_owned(),
    }
}

/// A principal as a word of a suggested command.
pub fn word_for(principal: &str) -> String {
    quote(short_principal(principal))
}

pub fn topics(names: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    named("topic", names)
}

/// A flag for each name, and for all resources without names. An ACL knows only prefixes, so a pattern ends at its first wildcard.
pub fn named(flag: &str, names: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let word = |name: &str| name.split_once(['*', '?']).map_or(name.to_owned(), |(prefix, _)| format!("{prefix}*"));
    let flags: Vec<_> = names.into_iter().map(|name| format!("--{flag} {}", quote(&word(name.as_ref())))).collect();
    if flags.is_empty() { format!("--{flag} '*'") } else { flags.join(" ") }
}
