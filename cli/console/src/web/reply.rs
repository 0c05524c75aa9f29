//! The result of a handler: a page, a redirect, bytes or a stream.

use std::time::Duration;

use bytes::Bytes;
use futures::future::LocalBoxFuture;
use tokio::sync::mpsc;

use super::cookies::Cookie;
use crate::prelude::*;

/// A streaming response is aborted if the client accepts no data for this long, because each stream occupies a thread.
const STALL_MAX: Duration = Duration::from_secs(60);
const RENEWAL_S: u32 = 10;
const PROGRESS_RENEWAL_S: u32 = 3;

/// The content of a page. The layout adds the navigation.
pub struct Page {
    pub(super) title: String,
    pub(super) headline: Html,
    pub(super) lead: Option<Html>,
    pub(super) notice: Option<Html>,
    pub(super) body: Html,
    pub(super) scripts: Vec<&'static str>,
    pub(super) styles: Vec<&'static str>,
    pub(super) status: u16,
    /// The auto-reload interval in seconds. It applies only to live pages.
    pub(super) renewal_s: u32,
}

impl Page {
    /// Creates a page. `title` names its subject in the browser's tab, and `headline` states its main finding.
    pub fn new(title: impl Into<String>, headline: impl ToHtml) -> Self {
        Self {
            title: title.into(),
            headline: headline.to_html(),
            lead: None,
            notice: None,
            body: Html::default(),
            scripts: Vec::new(),
            styles: Vec::new(),
            status: 200,
            renewal_s: RENEWAL_S,
        }
    }

    /// Sets the sentence below the headline.
    pub fn lead(self, lead: impl ToHtml) -> Self {
        Self { lead: Some(lead.to_html()), ..self }
    }

    pub fn body(self, body: Html) -> Self {
        Self { body, ..self }
    }

    /// Adds a JavaScript module, which must be registered with [`Routes::asset`].
    pub fn script(mut self, path: &'static str) -> Self {
        self.scripts.push(path);
        self
    }

    pub fn style(mut self, path: &'static str) -> Self {
        self.styles.push(path);
        self
    }

    /// Makes the page reload more often if it shows the progress of a running operation.
    pub fn in_progress(self, is_in_progress: bool) -> Self {
        Self { renewal_s: if is_in_progress { PROGRESS_RENEWAL_S } else { RENEWAL_S }, ..self }
    }

    pub fn status(self, status: u16) -> Self {
        Self { status, ..self }
    }

    /// Shows `error` above the body, and uses its HTTP status.
    pub fn with_error(self, error: &PageError) -> Self {
        let notice = html! { div.notice.bad role="alert" { (ui::message(&error.message)) } };
        Self { notice: Some(notice), status: error.status, ..self }
    }
}

pub struct Reply {
    pub(super) content: ReplyContent,
    pub(super) file_name: Option<String>,
    pub(super) cookies: Vec<(Cookie, String)>,
}

pub(super) type BodyWriter = Box<dyn FnOnce(BodySink) -> LocalBoxFuture<'static, PageResult<()>>>;

pub(super) enum ReplyContent {
    Page(Page),
    /// A redirect, with the value of its `Location` header.
    Redirect(String),
    Bytes(&'static str, Bytes),
    Stream(&'static str, BodyWriter),
}

impl Reply {
    pub fn redirect(url: Url) -> Self {
        Self::of(ReplyContent::Redirect(url.to_string()))
    }

    /// Redirects to the identity provider. This is the only redirect that leaves the console.
    pub(super) fn leave_for_provider(url: String) -> Self {
        Self::of(ReplyContent::Redirect(url))
    }

    /// Redirects to `url`, and sets a cookie so that the page there shows the result of the action with this ticket ID.
    pub fn flash(url: Url, ticket: &str) -> Self {
        Self { cookies: vec![(Cookie::Flash, ticket.to_owned())], ..Self::redirect(url) }
    }

    pub fn bytes(content_type: &'static str, bytes: impl Into<Bytes>) -> Self {
        Self::of(ReplyContent::Bytes(content_type, bytes.into()))
    }

    /// Creates a streaming response. The headers are sent immediately, and `write` then runs on the request's thread.
    /// If it fails, the connection is aborted, so that a partial download does not look complete. It is cancelled if
    /// the client disconnects.
    pub fn stream(content_type: &'static str, write: impl AsyncFnOnce(BodySink) -> PageResult<()> + 'static) -> Self {
        Self::of(ReplyContent::Stream(content_type, Box::new(move |sink| Box::pin(async move { write(sink).await }))))
    }

    /// Makes the browser save the body as a file.
    pub fn download(self, file_name: impl Into<String>) -> Self {
        Self { file_name: Some(file_name.into()), ..self }
    }

    fn of(content: ReplyContent) -> Self {
        Self { content, file_name: None, cookies: Vec::new() }
    }
}

impl From<Page> for Reply {
    fn from(page: Page) -> Self {
        Self::of(ReplyContent::Page(page))
    }
}

/// The sending end of a [`Reply::stream`]'s body. `None` in the channel marks a successful end.
#[derive(Clone)]
pub struct BodySink(pub(super) mpsc::Sender<Option<Bytes>>);

impl BodySink {
    /// Sends a chunk, waiting while the client is not keeping up. Fails if the client has disconnected or stalled.
    pub async fn send(&self, bytes: impl Into<Bytes>) -> PageResult<()> {
        self.pass(Some(bytes.into())).await
    }

    pub(super) async fn pass(&self, piece: Option<Bytes>) -> PageResult<()> {
        self.0.send_timeout(piece, STALL_MAX).await.map_err(|_| PageError::failed("the reader has left"))
    }
}
