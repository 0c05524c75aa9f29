//! The addresses of the controllers as operators know them, and host names that point to another machine.

use std::cell::RefCell;
use std::collections::BTreeMap;

use crate::cluster::Site;

#[derive(Default)]
struct AddressBook {
    /// The port of each controller in service, by host.
    controllers: BTreeMap<String, u16>,
    aliases: BTreeMap<String, String>,
}

thread_local! {
    /// A simulation runs in one thread.
    static BOOK: RefCell<AddressBook> = RefCell::default();
}

pub(crate) fn clear() {
    BOOK.take();
}

/// The hosts and ports of a site's controllers in service.
pub(crate) fn controllers(site: Site) -> Vec<(String, u16)> {
    BOOK.with_borrow(|book| book.controllers.clone().into_iter().filter(|(host, _)| Site::of(host) == site).collect())
}

/// `None` takes the controller out of service.
pub(crate) fn set_controller(host: &str, port: Option<u16>) {
    BOOK.with_borrow_mut(|book| match port {
        Some(port) => book.controllers.insert(host.to_owned(), port),
        None => book.controllers.remove(host),
    });
}

/// New connections to `name` reach the machine `host`.
pub(crate) fn point(name: &str, host: &str) {
    BOOK.with_borrow_mut(|book| book.aliases.insert(name.to_owned(), host.to_owned()));
}

pub(crate) fn resolve(name: &str) -> String {
    BOOK.with_borrow(|book| book.aliases.get(name).map_or(name, String::as_str).to_owned())
}
