//! What lies between a mirror's socket and its frames: a proxy's tunnel, TLS, and a bearer token.

use std::io;
use std::rc::Rc;
use std::sync::Arc;

use mirror::Address;
use runtime::http::proxy::Proxy;
use runtime::stream::blocking::server_name;
use runtime::stream::refusal::{ClientKeys, explain_to_client};
use runtime::stream::{Stream, tls_error};
use rustls::ClientConfig;

use super::limits::MIRROR_HANDSHAKE_TIMEOUT;
use super::token::Token;

/// How the connections of a mirror are opened.
#[derive(Clone)]
pub(super) struct Transport {
    pub(super) tls: Option<Arc<ClientConfig>>,
    pub(super) proxy: Option<Proxy>,
    pub(super) token: Option<Rc<Token>>,
}

impl Transport {
    /// Where the socket for a broker connects.
    pub(super) fn first_hop(&self, broker: &Address) -> Address {
        let address = |proxy: &Proxy| Address {
            host: proxy.host.clone(),
            port: proxy.port,
        };
        self.proxy.as_ref().map_or_else(|| broker.clone(), address)
    }

    /// Opens the tunnel and performs the TLS handshake, where the mirror has them. Shutting the
    /// socket down ends it.
    pub(super) async fn open(
        &self,
        stream: &mut Stream,
        broker: &Address,
        name: Option<&str>,
    ) -> io::Result<()> {
        if let Some(proxy) = &self.proxy {
            stream
                .writer
                .write_all(proxy.request(&broker.host, broker.port)?.into())
                .await?;
            let mut head = Vec::new();
            // Byte by byte, so that nothing after the response is taken.
            while !proxy.is_open(&head)? {
                let byte = stream.reader.read_exact(vec![0], drop).await;
                let lost = |error| io::Error::other(format!("proxy {proxy}: {error}"));
                head.extend(byte.map_err(lost)?);
            }
        }
        let Some(config) = self.tls.clone() else {
            return Ok(());
        };
        let host = name.unwrap_or(&broker.host);
        let name = server_name(host)?;
        let shaken = stream
            .connect_tls(config, name, MIRROR_HANDSHAKE_TIMEOUT)
            .await;
        shaken.map_err(|error| match error.kind() == io::ErrorKind::UnexpectedEof {
            true => io::Error::other(
                "TLS: the broker closed the connection during the handshake; is it a listener \
                 with TLS?",
            ),
            false => explain(error, Some(host)),
        })
    }
}

/// Adds words for the operator to an error of TLS.
pub(super) fn explain(error: io::Error, host: Option<&str>) -> io::Error {
    let Some(cause) = tls_error(&error) else {
        return error;
    };
    let reason = explain_to_client(cause, host, ClientKeys::CONFIGURATION);
    io::Error::other(format!("TLS: {reason}"))
}
