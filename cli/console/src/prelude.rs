//! Re-exports the names that most pages use.

pub use maud::{Html, ToHtml, html};
pub use odradek_client::error::ClientError;
pub use odradek_operations::Client;

pub use crate::action::{Action, ActionEffect, Done, Preview};
pub use crate::links::Url;
pub use crate::reader::{Language, Reader};
pub(crate) use crate::reader::{say, tr};
pub use crate::state::Console;
pub use crate::ui::{Chart, ChartRange, ChartUnit, Field, Table, Tone};
pub use crate::web::{BodySink, Page, PageError, PageResult, Reply, Routes, Visit};
pub(crate) use crate::{links, ui};
