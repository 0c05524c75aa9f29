//! Runs the handler of a request on the request's own thread, and turns its reply into a response.

use std::io;
use std::net::IpAddr;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use bytes::Bytes;
use futures::{FutureExt, TryStreamExt};
use http::request::Parts;
use http::{HeaderValue, Method, Response, StatusCode, header};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::Frame;
use subtle::ConstantTimeEq;
use tokio::sync::{mpsc, oneshot};

use super::cookies::Cookie;
use super::preferences::ReaderPreferences;
use super::reply::{BodySink, BodyWriter, ReplyContent};
use super::routes::PageRoute;
use super::visit::{VisitOrigin, Visitor};
use super::{FormInput, TOKEN_FIELD, WebServer, layout, login, preferences, random_token, sign_on};
use crate::login::LoginSession;
use crate::prelude::*;

/// The maximum number of fields in a form, which allows a checkbox for each topic of a large cluster.
const FIELDS_MAX: usize = 20_000;
const GUEST_PATHS: [&str; 4] = [login::PATH, sign_on::START_PATH, sign_on::CALLBACK_PATH, preferences::PATH];
const HTML: &str = "text/html; charset=utf-8";

pub(super) type Body = UnsyncBoxBody<Bytes, io::Error>;

pub(super) struct PageRequest {
    pub head: Parts,
    /// The request's path, without the base path.
    pub path: String,
    pub peer: IpAddr,
    pub session: Option<LoginSession>,
    pub body: Result<Vec<u8>, BodyFailure>,
}

#[derive(Clone, Copy)]
pub(super) enum BodyFailure {
    TooLarge,
    Incomplete,
}

pub(super) async fn run(server: &WebServer, request: PageRequest, mut sender: oneshot::Sender<Response<Body>>) {
    let known_session = Cookie::Session.read(&request.head.headers).map(str::to_owned);
    let session = known_session.clone().unwrap_or_else(random_token);
    // If the user's own `Console` cannot be created, drop `sender`, which makes the server respond with status 503.
    let Ok((console, visitor)) = identify(server, &request).await else { return };
    let v = visit(server, &request, &session, console, visitor);
    let has_session = v.origin.login_cookie.is_some();
    let is_open = GUEST_PATHS.contains(&request.path.as_str()) || has_session && request.path == login::LOGOUT_PATH;
    let is_barred = v.is_guest() && !is_open;
    let is_suspended = is_barred && has_session;
    let route = admit(&v, &request, server.routes.pages.get(request.path.as_str()));
    drop(request);

    // A POST may be making a change, so it runs to completion even if the client disconnects.
    let must_finish = v.is_post();
    let handled = async {
        if is_suspended {
            Err(sign_on::suspension(&v))
        } else if is_barred {
            Ok(login::page(&v).into())
        } else {
            (route?.handler)(&v).await
        }
    };
    let handled = AssertUnwindSafe(handled).catch_unwind();

    let result = tokio::select! {
        biased;
        result = handled => result.unwrap_or_else(|_| Err(PageError::panicked(&v))),
        () = sender.closed(), if !must_finish => return,
        () = server.console.shutdown.cancelled(), if !must_finish => return,
    };

    let mut reply = result.unwrap_or_else(|error| {
        if v.is_guest() { login::page(&v).with_error(&error).into() } else { error.page(&v).into() }
    });
    if known_session.is_none() {
        reply.cookies.push((Cookie::Session, session));
    }

    let (response, stream) = encode(server, &v, reply);
    if let (Ok(()), Some((write, sink))) = (sender.send(response), stream) {
        let written = async {
            write(sink.clone()).await?;
            sink.pass(None).await
        };
        tokio::select! {
            biased;
            () = sink.0.closed() => {}
            () = server.console.shutdown.cancelled() => {}
            () = v.origin.visitor.logged_out() => {}
            result = written => if let Err(error) = result {
                tracing::debug!(%error, "a stream ended early");
            },
        }
    }
}

/// Identifies the visitor, and returns the `Console` that has the visitor's permissions. A guest gets the console's
/// own, and must be kept from all pages but `GUEST_PATHS` and the logout.
async fn identify(server: &WebServer, request: &PageRequest) -> Result<(Arc<Console>, Visitor), ClientError> {
    let Some(logins) = &server.logins else { return Ok((server.console.clone(), Visitor::Anybody)) };
    if let Some(session) = &request.session
        && let Some(console) = logins.console_of(&session.account).await?
    {
        return Ok((console, Visitor::User(session.clone())));
    }
    Ok((server.console.clone(), Visitor::Guest))
}

fn visit(server: &WebServer, request: &PageRequest, session: &str, console: Arc<Console>, visitor: Visitor) -> Visit {
    let PageRequest { head, path, peer, body, .. } = request;
    let fields = form_urlencoded::parse(body.as_deref().unwrap_or_default()).into_owned().take(FIELDS_MAX + 1);
    let input = FormInput { url: Url::of_request(path, head.uri.query().unwrap_or("")), fields: fields.collect() };

    let own_session = match &visitor {
        Visitor::User(session) => Some(session),
        // A user whose session is suspended counts as a guest, but must still be able to log out.
        Visitor::Anybody | Visitor::Guest => request.session.as_ref().filter(|session| !session.is_over()),
    };
    let user = match own_session {
        Some(session) => Some(session.account.name.clone()),
        None => server.policy.user(&head.headers, *peer),
    };
    let login_cookie = own_session.and(Cookie::Login.read(&head.headers));

    let origin = VisitOrigin {
        peer: *peer,
        who: user.clone().unwrap_or_else(|| peer.to_string()),
        user,
        client: server.policy.client(&head.headers, *peer),
        token: server.policy.token(session, login_cookie.unwrap_or_default()),
        login_cookie: login_cookie.map(str::to_owned),
        logins: server.logins.clone(),
        visitor,
        is_post: head.method == Method::POST,
        is_foreign: server.policy.is_foreign(&head.headers),
        preferences: ReaderPreferences::read(&head.headers),
        flash: Cookie::Flash.read(&head.headers).map(str::to_owned),
    };
    Visit {
        console,
        reader: origin.preferences.reader(server.console.now_ms()),
        origin: Arc::new(origin),
        input: Arc::new(input),
        error: None,
    }
}

/// Returns the route if the request may proceed. Checks the path, the permissions for alarm pages and the method, and
/// for a POST also its origin, size and CSRF token.
fn admit<'a>(v: &Visit, request: &PageRequest, route: Option<&'a PageRoute>) -> PageResult<&'a PageRoute> {
    let refuse = |status, english, chinese| Err(PageError::new(status, v.t::<&str>(english, chinese)));
    let Some(route) = route else {
        return refuse(404, "The console has no page at this address.", "控制台在此地址没有页面。");
    };
    if let Some(refusal) = crate::pages::alarms::refusal(v) {
        return Err(refusal);
    }

    let limit = match (&request.head.method, route.body_bytes_max) {
        (&Method::GET | &Method::HEAD, _) => return Ok(route),
        (&Method::POST, Some(limit)) => v.bytes(limit),
        _ => return refuse(405, "This page does not accept that method.", "此页面不接受该请求方法。"),
    };
    if v.origin.is_foreign {
        return refuse(
            403,
            "Another site has sent this form. Nothing was changed.",
            "此表单来自其他网站，未做任何更改。",
        );
    }

    match request.body {
        Err(BodyFailure::TooLarge) => {
            let message =
                tr!(v, "This form takes up to {limit}, as the browser encodes it.", "此表单编码后最多 {limit}。");
            return Err(PageError::new(413, message));
        }
        Err(BodyFailure::Incomplete) => return refuse(408, "The form did not arrive whole.", "表单未完整送达。"),
        Ok(_) if v.input.fields.len() > FIELDS_MAX => {
            return refuse(413, "The form has too many fields.", "表单字段过多。");
        }
        Ok(_) => {}
    }

    let token = v.input.fields.iter().find(|(name, _)| name == TOKEN_FIELD).map_or("", |(_, token)| token);
    if !bool::from(token.as_bytes().ct_eq(v.token().as_bytes())) {
        return refuse(
            403,
            "The form is from before a restart of the console or a login, or the browser keeps no cookies. Nothing was \
             changed. Load the form again.",
            "此表单生成于控制台重启或登录之前，或浏览器未保存 Cookie。未做任何更改，请重新加载表单。",
        );
    }
    Ok(route)
}

fn encode(server: &WebServer, v: &Visit, reply: Reply) -> (Response<Body>, Option<(BodyWriter, BodySink)>) {
    let Reply { content, file_name, mut cookies } = reply;
    let mut stream = None;
    let mut response = match content {
        ReplyContent::Page(page) => {
            let flash = v.origin.flash.as_ref().and_then(|ticket| {
                cookies.push((Cookie::Flash, String::new()));
                v.console.tickets.flash(v, ticket)
            });
            let status = StatusCode::from_u16(page.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
            response(status, HTML, layout::render(v, &page, flash).into_string())
        }
        ReplyContent::Redirect(url) => {
            let mut response = response(StatusCode::SEE_OTHER, HTML, "");
            response.headers_mut().extend(HeaderValue::from_bytes(url.as_bytes()).map(|url| (header::LOCATION, url)));
            response
        }
        ReplyContent::Bytes(content_type, bytes) => response(StatusCode::OK, content_type, bytes),
        ReplyContent::Stream(content_type, write) => {
            let (sender, mut receiver) = mpsc::channel(2);
            stream = Some((write, BodySink(sender)));
            let pieces = futures::stream::poll_fn(move |context| {
                receiver.poll_recv(context).map(|piece| piece.ok_or_else(|| io::Error::other("aborted")).transpose())
            });
            let body = StreamBody::new(pieces.map_ok(Frame::data)).boxed_unsync();
            let mut response = response(StatusCode::OK, content_type, "").map(|_| body);
            // Without this header, nginx would hold back a live tail until its buffer is full.
            response.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
            response
        }
    };

    let is_unauthorized = response.status() == StatusCode::UNAUTHORIZED;
    let headers = response.headers_mut();
    if server.logins.is_some() {
        // Forbid caching, so that the browser's history cannot show pages after a logout.
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    }
    // HTTP requires a challenge with status 401. The scheme is one that browsers do not know, so they show the page
    // instead of a password dialog.
    headers.extend(is_unauthorized.then_some((header::WWW_AUTHENTICATE, HeaderValue::from_static("Form"))));
    headers.extend(file_name.and_then(|name| attachment(&name)).map(|value| (header::CONTENT_DISPOSITION, value)));
    for value in cookies.iter().filter_map(|(cookie, value)| cookie.header(value, server.policy.is_secure())) {
        headers.append(header::SET_COOKIE, value);
    }
    (response, stream)
}

pub(super) fn response(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> Response<Body> {
    let mut response = Response::new(Full::new(body.into()).map_err(|never| match never {}).boxed_unsync());
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

fn attachment(file_name: &str) -> Option<HeaderValue> {
    let name = file_name.replace(|letter: char| !letter.is_ascii_alphanumeric() && !"._-".contains(letter), "_");
    format!("attachment; filename=\"{}\"", name.trim_start_matches('.')).parse().ok()
}
