//! The requests of the schema registry's listeners.

use std::rc::Rc;

use access::Session;
use bytes::Bytes;
use http_api::Refusal;
use hyper::{Request, Response};
use node::shard::Shard;

/// Serves a request of a client that has logged in. The body is whole and inflated.
pub(crate) async fn handle(
    _shard: &Rc<Shard>,
    _session: &Rc<Session>,
    _request: Request<Bytes>,
) -> Response<Bytes> {
    crate::response::error(&Refusal::new(404, "no such route"))
}
