//! The result of a handler: a page, a redirect, bytes or a stream.

use std::time::Duration;

use bytes::Bytes;
use futures::future::LocalBoxFuture;
use tokio::sync::mpsc;

use super::cookies::Cookie;
use crate::prelude::*;

/// A reader who takes no bytes for this long loses the stream, which holds a thread.
const STALL_MAX: Duration = Duration::from_secs(60);
const RENEWAL_S: u32 = 10;
const PROGRESS_RENEWAL_S: u32 = 3;

/// The content of a page. The layout adds the navigation.
pub struct Page {
    pub(super) title: String,
    pub(super) headline: Markup,
    pub(super) lead: Option<Markup>,
    pub(super) notice: Option<Markup>,
    pub(super) body: Markup,
    pub(super) scripts: Vec<&'static str>,
    pub(super) styles: Vec<&'static str>,
    pub(super) status: u16,
    /// The seconds between two renewals, if the page is renewed.
    pub(super) renewal_s: u32,
}

impl Page {
    /// The title names the subject, and the headline gives the answer.
    pub fn new(title: impl Into<String>, headline: impl Render) -> Self {
        Self {
            title: title.into(),
            headline: headline.render(),
            lead: None,
            notice: None,
            body: Markup::default(),
            scripts: Vec::new(),
            styles: Vec::new(),
            status: 200,
            renewal_s: RENEWAL_S,
        }
    }

    /// The sentence below the headline.
    pub fn lead(self, lead: impl Render) -> Self {
        Self { lead: Some(lead.render()), ..self }
    }

    pub fn body(self, body: Markup) -> Self {
        Self { body, ..self }
    }

    /// Loads a module that [`Routes::asset`] serves.
    pub fn script(mut self, path: &'static str) -> Self {
        self.scripts.push(path);
        self
    }

    pub fn style(mut self, path: &'static str) -> Self {
        self.styles.push(path);
        self
    }

    /// Renews the page more often while it shows the progress of some work.
    pub fn in_progress(self, is_in_progress: bool) -> Self {
        Self { renewal_s: if is_in_progress { PROGRESS_RENEWAL_S } else { RENEWAL_S }, ..self }
    }

    pub fn status(self, status: u16) -> Self {
        Self { status, ..self }
    }

    /// Shows an error above the body, and takes its status.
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
    /// The value of `Location`.
    Redirect(String),
    Bytes(&'static str, Bytes),
    Stream(&'static str, BodyWriter),
}

impl Reply {
    pub fn redirect(url: Url) -> Self {
        Self::of(ReplyContent::Redirect(url.to_string()))
    }

    /// The only redirect that leaves the console.
    pub(super) fn leave_for_provider(url: String) -> Self {
        Self::of(ReplyContent::Redirect(url))
    }

    /// A redirect to a page that shows the result of the action with this ticket.
    pub fn flash(url: Url, ticket: &str) -> Self {
        Self { cookies: vec![(Cookie::Flash, ticket.to_owned())], ..Self::redirect(url) }
    }

    pub fn bytes(content_type: &'static str, bytes: impl Into<Bytes>) -> Self {
        Self::of(ReplyContent::Bytes(content_type, bytes.into()))
    }

    /// Sends the head at once, and then runs `write` on the request's thread. Its error aborts the connection, so that a partial
    /// download does not look complete. It is dropped when the reader leaves.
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

/// The body of a [`Reply::stream`]. `None` marks its regular end.
#[derive(Clone)]
pub struct BodySink(pub(super) mpsc::Sender<Option<Bytes>>);

impl BodySink {
    /// Waits while the reader is behind. Fails if the reader has left.
    pub async fn send(&self, bytes: impl Into<Bytes>) -> PageResult<()> {
        self.pass(Some(bytes.into())).await
    }

    pub(super) async fn pass(&self, piece: Option<Bytes>) -> PageResult<()> {
        self.0.send_timeout(piece, STALL_MAX).await.map_err(|_| PageError::failed("the reader has left"))
    }
}
