//! The two endpoints of single sign-on: one redirects to the identity provider, and the other receives its callback.

use odradek_client::error::Denial;
use odradek_operations::sign_in::{SignInError, TokenClaims};

use super::cookies::Cookie;
use super::login;
use crate::login::{Logins, SingleSignOn};
use crate::prelude::*;

pub(super) const START_PATH: &str = "/login/start";
pub(super) const CALLBACK_PATH: &str = "/login/callback";

/// Renders the single sign-on button, if that is configured. It is a link, because the Content Security Policy forbids
/// a form to redirect to another site. Its URL is absolute, so that the browser has its session cookie for the host to
/// which the provider returns it.
pub(super) fn link(v: &Visit, back: &Url) -> Option<Html> {
    offered(v).ok()?;
    let start = v.console.absolute(&Url::new(START_PATH).with("back", back.local()));
    Some(html! { a.button.main.sign-in href=(start) { (v.t("Sign in with single sign-on", "使用单点登录（SSO）")) } })
}

pub(super) async fn start(v: &Visit) -> PageResult<Reply> {
    let (_, sign_on) = offered(v)?;
    let back = login::back(v);
    if !v.is_guest() {
        return Ok(Reply::redirect(back));
    }
    let redirect = v.console.absolute(&Url::new(CALLBACK_PATH));
    let url = sign_on.begin(&redirect, v.token(), &back).await.map_err(|error| provider_failure(v, &error))?;
    Ok(Reply::leave_for_provider(url))
}

pub(super) async fn finish(v: &Visit) -> PageResult<Reply> {
    let (logins, sign_on) = offered(v)?;
    let query = v.input.url.query();
    let peer = v.origin.client;
    let Some(pending) = sign_on.take(v.token(), query) else {
        tracing::warn!(event = "console.login_failed", recurring = "state", %peer, "a sign-in returned with an unknown state");
        return Err(PageError::invalid(v.t(
            "This sign-in has expired, was used already, or began in another browser. Sign in again.",
            "此次登录已过期、已被使用，或始于其他浏览器。请重新登录。",
        )));
    };

    let back = Url::parse(&pending.back).unwrap_or_else(links::overview);
    let session = sign_on.finish(pending, query).await.map_err(|error| provider_failure(v, &error))?;
    let token = session.current().await.map_err(|error| provider_failure(v, &error))?;

    match logins.sign_in(session).await {
        Ok((user, cookie)) => {
            crate::action::audit_login(v, "login", &user);
            Ok(Reply { cookies: vec![(Cookie::Login, cookie)], ..Reply::redirect(back) })
        }
        Err(error) if error.denial() == Some(Denial::Login) => {
            tracing::warn!(event = "console.login_failed", recurring = "token", %peer, %error, "the cluster refuses a token");
            let claims = TokenClaims::of(token.expose()).summary();
            let claims =
                claims.unwrap_or_else(|| v.t("it is not a JSON Web Token", "它不是 JSON Web Token").to_owned());
            let text = tr!(
                v,
                "The cluster refuses the token of the identity provider ({claims}). The broker's log has the reason.",
                "集群拒绝了身份提供方签发的令牌（{claims}），原因见 Broker 日志。"
            );
            Err(PageError::new(401, text))
        }
        Err(error) => {
            tracing::warn!(event = "console.login_unchecked", recurring = "", %peer, %error, "the cluster cannot check logins");
            let english = "The cluster cannot check the token now. The console's log has the reason.";
            Err(PageError::new(503, v.t(english, "集群目前无法验证令牌，原因见控制台日志。")))
        }
    }
}

/// Returns the error for a suspended session: one that still exists, but currently has no token that the cluster
/// accepts.
pub(super) fn suspension(v: &Visit) -> PageError {
    let english = "Your sign-in cannot be renewed now: the identity provider is away, or the cluster refuses its token. Load this \
                   page again later. If that does not help, log out and sign in again.";
    PageError::new(
        503,
        v.t(english, "目前无法续期你的登录：身份提供方不可用，或集群拒绝其令牌。请稍后重新加载此页面；如仍无效，请退出后重新登录。"),
    )
}

fn offered(v: &Visit) -> PageResult<(&Logins, &SingleSignOn)> {
    let found = v.origin.logins.as_deref().and_then(|logins| Some((logins, logins.sign_on.as_ref()?)));
    found.ok_or_else(|| PageError::not_found(v.t("This console has no single sign-on.", "此控制台未配置单点登录。")))
}

fn provider_failure(v: &Visit, error: &SignInError) -> PageError {
    let peer = v.origin.client;
    if let SignInError::Refused(reason) = error {
        tracing::warn!(event = "console.login_failed", recurring = "provider", %peer, %error, "the identity provider refuses a login");
        let text = tr!(v, "The identity provider refuses the sign-in: {reason}", "身份提供方拒绝了此次登录：{reason}");
        return PageError::new(401, text);
    }
    // Only log the error, because it names addresses and files that an unauthenticated visitor must not see.
    tracing::warn!(event = "console.login_unchecked", recurring = "provider", %peer, %error, "the identity provider cannot be used");
    let english = "The identity provider cannot be used now. The console's log has the reason.";
    PageError::new(503, v.t(english, "身份提供方目前不可用，原因见控制台日志。"))
}
