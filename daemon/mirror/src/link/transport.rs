//! What lies between a mirror's socket and its frames: a proxy's tunnel, TLS, and a bearer token.

use std::cell::RefCell;
use std::rc::Rc;

use daemon_config::route::Route;
use daemon_config::security::Security;

use super::inbox::{Inbox, Inboxes};
use super::lookup::Lookups;
use crate::link::token::Token;

/// How the connections of a mirror are opened.
#[derive(Clone)]
pub(crate) struct Transport {
    pub(crate) route: Route,
    pub(crate) token: Option<Rc<Token>>,
}

/// The transport and the login that a mirror shares with its downlink.
pub(crate) struct Credentials {
    mirror: String,
    pub(super) lookups: Rc<Lookups>,
    /// `None` until the files have been read.
    transport: RefCell<Option<Transport>>,
    inboxes: Rc<Inboxes>,
}

impl Credentials {
    pub(crate) fn new(mirror: &str, lookups: &Rc<Lookups>) -> Self {
        Self {
            mirror: mirror.to_owned(),
            lookups: Rc::clone(lookups),
            transport: RefCell::default(),
            inboxes: Rc::default(),
        }
    }

    /// An inbox that gets every later change.
    pub(crate) fn subscribe(&self) -> Rc<Inbox> {
        self.inboxes.add()
    }

    pub(super) fn transport(&self) -> Option<Transport> {
        self.transport.borrow().clone()
    }

    /// Sets the certificates, the proxy and the login of later connections.
    pub(crate) fn replace(&self, security: &Security) {
        let previous = self.transport.take().and_then(|transport| transport.token);
        let token = security.tokens.clone().map(|source| match previous {
            Some(token) => {
                token.replace_source(source);
                token
            }
            None => Token::new(
                &self.mirror,
                source,
                self.lookups.helper().clone(),
                &self.inboxes,
            ),
        });
        // A bearer token is fetched from the new source when it is needed.
        if let Some(login) = security.login.as_ref().filter(|_| token.is_none()) {
            self.inboxes.send_login(login);
        }
        let route = security.route.clone();
        self.transport.replace(Some(Transport { route, token }));
        self.inboxes.request_retry();
    }
}
