//! `odradek login` and `odradek logout`: single sign-on at the identity provider that the client settings name.

mod browser;

use std::io::Write;

use odradek_client::error::{ClientError, Denial};
use odradek_client::text::{escape, time};
use odradek_common::config::{HostPort, SignInSettings};
use odradek_operations::cluster::BrokerClient;
use odradek_operations::cluster::identity::configured_controllers;
use odradek_operations::sign_in::{
    IdentityProvider, IssuedTokens, LoginFile, SignInError, SignInSession, SignedInUser,
};
use odradek_terminal::output::{self, Page};
use serde_json::json;

use self::browser::CallbackListener;
use super::Context;
use crate::args::login::LoginArgs;

pub async fn log_in(context: &Context, args: LoginArgs) -> Result<(), ClientError> {
    let (settings, file) = login_of(context)?;
    if args.print_token {
        let token = SignInSession::stored(&context.world, &settings, file).current().await?;
        return match context.output {
            output::OutputFormat::Json => {
                output::print(context.output, &json!({"token": token.expose()}), |_| Page::default())
            }
            _ => output::verbatim(&format!("{}\n", token.expose())),
        };
    }

    // Load the TLS settings now, so that a mistake in them is reported before the user signs in.
    context.dialer().await?;
    let provider = IdentityProvider::discover(&context.world, &settings).await?;

    let user = if args.device {
        let show = |url: &str, code: &str| {
            show_address(&format!("to sign in, open this address on any device, and enter the code {code}:"), url);
        };
        complete(context, &settings, &file, provider.by_device(show).await?).await?
    } else {
        let listener = CallbackListener::bind(&context.world, args.port.unwrap_or(0)).await?;
        let flow = provider.begin(&listener.url)?;
        show_address("to sign in, open this address in a browser:", &flow.url);
        browser::open(flow.url.clone());
        let callback = listener.wait(&flow).await?;
        let outcome = match provider.finish(flow, &callback.query).await {
            Ok(tokens) => complete(context, &settings, &file, tokens).await,
            Err(error) => Err(error.into()),
        };
        callback.report(outcome.is_ok()).await;
        outcome?
    };

    let cluster = context.target()?.label();
    output::print(context.output, &user, |SignedInUser { user, groups }| {
        let groups = (!groups.is_empty()).then(|| format!("Groups: {}", groups.join(", ")));
        Page::of(format!("Signed in to {cluster} as User:{user}.")).lines(groups)
    })
}

pub async fn log_out(context: &Context) -> Result<(), ClientError> {
    let (_, file) = login_of(context)?;
    let was_signed_in = file.delete(&context.world).await?;
    let cluster = context.target()?.label();
    output::print(context.output, &json!({"was_signed_in": was_signed_in}), |_| {
        Page::of(if was_signed_in {
            format!("Signed out of {cluster}.")
        } else {
            format!("You were not signed in to {cluster}.")
        })
    })
}

fn login_of(context: &Context) -> Result<(SignInSettings, LoginFile), ClientError> {
    const NEEDED: &str =
        "security.protocol=SASL_SSL, sasl.mechanism=OAUTHBEARER, odradek.login.issuer.url and odradek.login.client.id";
    let target = context.target()?;
    let Some(client) = &target.settings else {
        return Err(ClientError::usage(format!("signing in needs --command-config FILE, with {NEEDED}")));
    };
    let path = client.path.display();
    match &client.sign_in {
        Some(settings) if client.security.uses_stored_login() => {
            Ok((settings.clone(), LoginFile::of_user(settings, &target.addresses)?))
        }
        Some(_) if client.mechanism() == Some("OAUTHBEARER") => Err(ClientError::usage(format!(
            "{path} takes its tokens from sasl.oauthbearer.token.endpoint.url; remove that line to sign in as a person"
        ))),
        _ => Err(ClientError::usage(format!("{path} is not set up for signing in; it needs {NEEDED}"))),
    }
}

/// Prints an instruction, followed by the URL on a line of its own so that it is easy to copy.
fn show_address(instruction: &str, url: &str) {
    output::note(instruction);
    let _ = writeln!(std::io::stderr(), "{}", escape(url));
}

/// Validates the new tokens by authenticating to a broker, and stores them unless the broker rejects them. They are
/// stored even if no broker responds, because that is when an operator most needs the login, to reach the controllers.
async fn complete(
    context: &Context,
    settings: &SignInSettings,
    file: &LoginFile,
    tokens: IssuedTokens,
) -> Result<SignedInUser, ClientError> {
    if let Some(end_ms) = tokens.final_expiry_ms() {
        output::note(&format!(
            "the identity provider has issued no refresh token, so this login ends at {}; many providers need offline_access in \
             odradek.login.scope",
            time::local(end_ms)
        ));
    }

    let session = SignInSession::in_memory(&context.world, settings, tokens);
    let client = context.client.dialing(context.dialer().await?.with_tokens(std::sync::Arc::new(session.clone())));
    let judged = async {
        let mut brokers = client.brokers().await?;
        let user = SignedInUser::ask(&mut brokers, &session).await?;
        Ok::<_, ClientError>((user, addresses_of(&mut brokers).await))
    };
    let (outcome, addresses) = match judged.await {
        Ok((user, addresses)) => (Ok(user), addresses),
        Err(error) if error.denial() == Some(Denial::Login) => {
            return Err(
                error.reworded(|reason| format!("the cluster refuses the token, so no login is stored: {reason}"))
            );
        }
        Err(error) => {
            let unchecked = |reason: &str| format!("the login is stored, but no broker has checked it: {reason}");
            (Err(error.reworded(unchecked)), Vec::new())
        }
    };

    file.store(&context.world, session.tokens().await.ok_or(SignInError::NotSignedIn)?, addresses).await?;
    outcome
}

/// Returns the addresses of the brokers and controllers that the cluster advertises, ignoring errors. The stored login
/// is made valid for these addresses too, which adds no risk because commands send them the token anyway.
async fn addresses_of(brokers: &mut BrokerClient) -> Vec<String> {
    let listed = brokers.metadata(Some(&[])).await.map(|metadata| metadata.brokers).unwrap_or_default();
    let mut addresses = Vec::from_iter(listed.iter().map(|broker| HostPort::text(&broker.host, broker.port)));
    if let Ok(Some(controllers)) = configured_controllers(brokers).await {
        addresses.extend(controllers.addresses.iter().chain(&controllers.registered).map(HostPort::to_string));
    }
    addresses
}
