//! The HTTP server.
//!
//! `server` accepts connections, and `access` decides which requests are served. Each request then runs on a thread of its own as
//! a [`Visit`], so that a page may compute and block, and need not be `Send`. Its handler comes from [`Routes`] and returns a
//! [`Reply`]. `layout` puts a [`Page`] into the frame that all pages share. `login` takes the place of every page for a guest,
//! and `sign_on` leads the guest to the identity provider.

mod access;
mod cookies;
mod error;
mod freshness;
mod layout;
mod login;
mod preferences;
mod reply;
mod respond;
mod routes;
mod server;
mod sign_on;
mod visit;

pub use self::access::{AccessPolicy, TOKEN_FIELD, random_token};
pub use self::error::{PageError, PageResult};
pub use self::reply::{BodySink, Page, Reply};
pub use self::routes::Routes;
pub use self::server::WebServer;
pub use self::visit::{FormInput, Visit};
