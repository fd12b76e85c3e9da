//! What lies between a mirror's socket and its frames: a proxy's tunnel, TLS, and a bearer token.

use std::rc::Rc;

use config::route::Route;

use super::token::Token;

/// How the connections of a mirror are opened.
#[derive(Clone)]
pub(super) struct Transport {
    pub(super) route: Route,
    pub(super) token: Option<Rc<Token>>,
}
