//! The login form, and the handlers for logging in and out.

use odradek_common::security::Secret;

use super::cookies::Cookie;
use super::{TOKEN_FIELD, sign_on};
use crate::login::LoginFailure;
use crate::prelude::*;

pub(super) const PATH: &str = "/login";
pub(super) const LOGOUT_PATH: &str = "/logout";
/// The body size limit of the login and logout forms.
pub(super) const BODY_BYTES_MAX: usize = 8 << 10;
const USER_BYTES_MAX: usize = 255;

/// Builds the login page, which replaces any page that an unauthenticated visitor requests. A successful login
/// redirects back to that page.
pub(super) fn page(v: &Visit) -> Page {
    let is_own_path = is_of_login(&v.input.url);
    let back = if is_own_path { back(v) } else { v.url() };
    let sign_on = sign_on::link(v, &back);
    let log_in = v.t("Log in", "登录");
    let fields = html! {
        (Field::text(v, "user", v.t("User", "用户")).required().autocomplete("username"))
        (Field::text(v, "password", v.t("Password", "密码")).required().secret().autocomplete("current-password"))
        @if sign_on.is_some() { button { (log_in) } } @else { (ui::submit(log_in)) }
    };

    let name = ui::text(&v.console.name);
    let form = ui::form(v, &Url::new(PATH).with("back", back.local()), fields);
    let lead = if sign_on.is_some() {
        v.t(
            "Pages and actions then have your permissions in the cluster.",
            "登录后，页面和操作将具有你在集群中的权限。",
        )
    } else {
        v.t(
            "Use your cluster credentials. Pages and actions then have your permissions.",
            "请使用你在集群中的用户。页面和操作将具有该用户的权限。",
        )
    };

    Page::new(log_in, say!(v, { "Log in to "(name) }, { "登录 "(name) }))
        .lead(lead)
        .body(html! {
            @if let Some(text) = ending(v) { (ui::notice(Tone::Good, text)) }
            @if v.is_guest() { (logout_button(v)) }
            @if let Some(link) = &sign_on {
                (link)
                p.alternative { (v.t("or with a password of the cluster", "或使用集群中的密码")) }
            }
            (form)
        })
        .status(if is_own_path { 200 } else { 401 })
}

impl Visit {
    /// Ends the session if it belongs to `user`, whose password has been changed or deleted. Returns the address of the
    /// login page that says so.
    pub fn end_session_of(&self, user: &str, is_deleted: bool) -> Option<Url> {
        if self.origin.user.as_deref() != Some(user) {
            return None;
        }
        self.origin.logins.as_ref()?.log_out(self.origin.login_cookie.as_ref()?);
        Some(Url::new(PATH).with("ended", if is_deleted { "deletion" } else { "password" }))
    }
}

fn ending(v: &Visit) -> Option<&'static str> {
    match v.param("ended") {
        "password" => Some(v.t("The password is changed. Log in with the new one.", "密码已修改，请使用新密码登录。")),
        "deletion" => Some(v.t("Your user is deleted.", "你的用户已删除。")),
        _ => None,
    }
}

pub(super) async fn log_in(v: &Visit) -> PageResult<Reply> {
    let Some(logins) = &v.origin.logins else { return Ok(Reply::redirect(back(v))) };
    if !v.is_post() {
        return Ok(if v.is_guest() { page(v).into() } else { Reply::redirect(back(v)) });
    }

    let user = v.param("user").trim();
    let password = v.param("password");
    let peer = v.origin.client;
    let is_possible = (1..=USER_BYTES_MAX).contains(&user.len())
        && !password.is_empty()
        && !user.contains(char::is_control)
        && !password.contains('\0');
    let outcome =
        if is_possible { logins.log_in(user, Secret::new(password), peer).await } else { Err(LoginFailure::Refused) };

    let error = match outcome {
        Ok(cookie) => {
            v.origin.login_cookie.iter().for_each(|former| logins.log_out(former));
            crate::action::audit_login(v, "login", user);
            return Ok(Reply { cookies: vec![(Cookie::Login, cookie)], ..Reply::redirect(back(v)) });
        }
        // Do not log the user name, because people sometimes type their password into that field.
        Err(LoginFailure::Refused) => {
            tracing::warn!(event = "console.login_failed", recurring = "", %peer, "logins fail: wrong user or password");
            PageError::new(401, v.t("The user or the password is wrong.", "用户名或密码错误。"))
        }
        Err(LoginFailure::Limited(wait)) => {
            tracing::warn!(event = "console.login_limited", recurring = "", %peer, "too many logins have failed");
            let seconds = wait.as_secs() + 1;
            let text = tr!(
                v,
                "Too many logins have failed. Try again in {seconds} s.",
                "登录失败次数过多，请在 {seconds} 秒后重试。"
            );
            PageError::new(429, text)
        }
        // Only log the error, because it names addresses and files that an unauthenticated visitor must not see.
        Err(LoginFailure::Unchecked(error)) => {
            tracing::warn!(event = "console.login_unchecked", recurring = "", %peer, %error, "the cluster cannot check logins");
            let english = "The cluster cannot check the password now. The console's log has the reason.";
            PageError::new(503, v.t(english, "集群目前无法验证密码，原因见控制台日志。"))
        }
    };
    Ok(page(v).with_error(&error).into())
}

pub(super) async fn log_out(v: &Visit) -> PageResult<Reply> {
    let mut reply = Reply::redirect(links::overview());
    if let (true, Some(logins), Some(cookie)) = (v.is_post(), &v.origin.logins, &v.origin.login_cookie) {
        logins.log_out(cookie);
        crate::action::audit_login(v, "logout", v.who());
        reply.cookies.push((Cookie::Login, String::new()));
    }
    Ok(reply)
}

/// Renders the logout button if the browser has a login session, even a suspended one.
pub(super) fn logout_button(v: &Visit) -> Html {
    html! {
        @if v.origin.login_cookie.is_some() {
            form.logout method="post" action=(Url::new(LOGOUT_PATH)) {
                input type="hidden" name=(TOKEN_FIELD) value=(v.token());
                button { (v.t("Log out", "退出登录")) }
            }
        }
    }
}

fn is_of_login(url: &Url) -> bool {
    [PATH, LOGOUT_PATH, sign_on::START_PATH, sign_on::CALLBACK_PATH].contains(&url.path())
}

pub(super) fn back(v: &Visit) -> Url {
    Url::parse(v.param("back")).filter(|url| !is_of_login(url)).unwrap_or_else(links::overview)
}
