//! Opens the user's browser for signing in, and waits for the identity provider's redirect on a loopback port (RFC
//! 8252).

use std::time::Duration;

use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use odradek_client::error::ClientError;
use odradek_node::World;
use odradek_node::http::accept::{self, LastActivity};
use odradek_node::world::Socket;
use odradek_operations::sign_in::CodeFlow;
use odradek_terminal::output;
use tokio::sync::{mpsc, watch};

const PATH: &str = "/callback";
const SIGN_IN_TIMEOUT: Duration = Duration::from_secs(600);
const CONNECTIONS_MAX: usize = 64;

/// Tries to open `url` in a browser. A failure only prints a note, because the user can open the printed URL by hand.
pub fn open(url: String) {
    // A text browser blocks the thread until the user quits it.
    std::thread::spawn(move || {
        if webbrowser::open(&url).is_err() {
            output::note("if your browser runs on another machine, use `odradek login --device`");
        }
    });
}

pub struct CallbackListener {
    world: World,
    callbacks: mpsc::UnboundedReceiver<BrowserCallback>,
    /// The OAuth redirect URI that points to this listener.
    pub url: String,
}

/// An HTTP request from the browser whose response has not been sent yet.
pub struct BrowserCallback {
    reply: watch::Sender<(StatusCode, &'static str)>,
    pub query: Vec<(String, String)>,
}

impl CallbackListener {
    pub async fn bind(world: &World, port: u16) -> Result<Self, ClientError> {
        let listener = world.net.bind("127.0.0.1", port).await.map_err(|error| {
            ClientError::failed(format!("cannot listen on 127.0.0.1:{port} ({error}); choose another port with --port"))
        })?;
        let url = format!("http://{}{PATH}", listener.local_addr()?);
        let (sender, callbacks) = mpsc::unbounded_channel();
        let converse = move |socket, activity| converse(socket, activity, sender.clone());
        world.spawn("login", accept::serve(world.clone(), listener, "login", CONNECTIONS_MAX, converse));
        Ok(Self { world: world.clone(), callbacks, url })
    }

    /// Waits for the first request that carries the OAuth `state` of `flow`, and rejects the ones before it.
    pub async fn wait(mut self, flow: &CodeFlow) -> Result<BrowserCallback, ClientError> {
        let own = async {
            loop {
                let callback = self.callbacks.recv().await?;
                if flow.is_answered_by(&callback.query) {
                    return Some(callback);
                }
                output::note("refused a response that belongs to another login; still waiting");
                let text =
                    "This response belongs to another login. Open the address that `odradek login` has printed last.";
                callback.respond(StatusCode::BAD_REQUEST, text).await;
            }
        };
        self.world.timeout(SIGN_IN_TIMEOUT, own).await.ok().flatten().ok_or_else(|| {
            ClientError::failed(format!(
                "no browser has returned within 10 minutes; the identity provider must allow the redirect URI {}",
                self.url
            ))
        })
    }
}

async fn converse(socket: Socket, _open: LastActivity, callbacks: mpsc::UnboundedSender<BrowserCallback>) {
    let (reply, replies) = watch::channel((StatusCode::NOT_FOUND, "This port serves only `odradek login`."));
    let service = service_fn(|request: Request<_>| {
        let query = form_urlencoded::parse(request.uri().query().unwrap_or_default().as_bytes()).into_owned().collect();
        let is_awaited =
            request.uri().path() == PATH && callbacks.send(BrowserCallback { reply: reply.clone(), query }).is_ok();
        let mut replies = replies.clone();
        async move {
            if is_awaited {
                let _ = replies.changed().await;
            }
            let (status, text) = *replies.borrow();
            let response = Response::builder().status(status).header("cache-control", "no-store");
            response.header("content-type", "text/plain; charset=utf-8").body(text.to_owned())
        }
    });
    // Errors are ignored, because the user may already have closed the browser tab.
    let _ =
        http1::Builder::new().keep_alive(false).half_close(true).serve_connection(TokioIo::new(socket), service).await;
}

impl BrowserCallback {
    pub async fn report(self, is_signed_in: bool) {
        if is_signed_in {
            self.respond(StatusCode::OK, "You are signed in to Odradek. You can close this tab.").await;
        } else {
            self.respond(StatusCode::FORBIDDEN, "The login has failed. The terminal shows the reason.").await;
        }
    }

    /// Returns when the connection has ended, so that the process does not exit before the response is sent.
    async fn respond(self, status: StatusCode, text: &'static str) {
        self.reply.send_replace((status, text));
        self.reply.closed().await;
    }
}
