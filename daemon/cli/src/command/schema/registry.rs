//! Requests to a schema registry, Sluice's or another.

use clap::Args;
use daemon_client::ClientError;
use daemon_client::login::Login;
use daemon_config::HostPort;
use daemon_config::value::url;
use daemon_outbound::http::{HttpError, Request};
use health::text::printable;
use schema::{Bundle, Download};
use serde_json::Value;

use crate::command::admin_client::exchange;
use crate::command::client::CommandError;

const DEFAULT_PORT: u16 = 8081;

/// Where the registry is.
#[derive(Debug, Args)]
pub(in crate::command) struct RegistryOptions {
    /// Address of the schema registry; http:// turns TLS off for it, and https:// on
    #[arg(long, value_name = "HOST:PORT", env = "SLUICE_REGISTRY", default_value = "127.0.0.1:8081", value_parser = Address::parse)]
    registry: Address,
}

#[derive(Clone, Debug)]
struct Address {
    remote: HostPort,
    is_plain: bool,
}

impl Address {
    fn parse(text: &str) -> Result<Self, String> {
        Ok(Self {
            remote: url(text, &["http", "https"])?.remote(DEFAULT_PORT)?,
            is_plain: url(text, &["http"]).is_ok_and(|address| address.scheme.is_some()),
        })
    }
}

impl From<schema::Error> for CommandError {
    fn from(error: schema::Error) -> Self {
        ClientError::Other(printable(&error.message)).into()
    }
}

impl RegistryOptions {
    /// The body of a successful response, or the registry's error.
    fn send(
        &self,
        method: &str,
        path: &str,
        body: &[u8],
    ) -> Result<Result<Vec<u8>, schema::Error>, CommandError> {
        let (Address { remote, is_plain }, login) = (&self.registry, Login::current());
        let tls = login.admin_tls.clone().filter(|_| !is_plain);
        if login.authorization.is_some() && tls.is_none() && !remote.is_loopback() {
            let line = format!("the password would go to {remote} in clear text; write https://");
            return Err(CommandError::Usage(line));
        }
        let mut headers = vec![("Content-Type", "application/vnd.schemaregistry.v1+json")];
        headers.extend(
            login
                .authorization
                .iter()
                .map(|one| ("Authorization", one.as_str())),
        );
        let host = &remote.to_string();
        let request = Request {
            method,
            path,
            host,
            headers: &headers,
            body,
        };
        let failed = |line: String| CommandError::from(ClientError::Other(line));
        let response = exchange(&request, tls, remote).map_err(|error| match error {
            HttpError::Io(error) => failed(format!(
                "cannot reach the schema registry {host}: {error}; is schemas.listen set?"
            )),
            HttpError::NotHttp(_) => failed(format!(
                "{host} sent no HTTP response; does it need https://, or is it another port?"
            )),
            HttpError::Incomplete | HttpError::TooLarge(_) => {
                failed(format!("request to {host} failed: {error}"))
            }
        })?;
        if response.status == 200 {
            return Ok(Ok(response.body));
        }
        let error = serde_json::from_slice(&response.body).map(Err);
        error.map_err(|_| {
            failed(format!(
                "request to {host} failed: HTTP {}; is it a schema registry?",
                response.status
            ))
        })
    }

    pub(super) fn ask(
        &self,
        method: &str,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Value, CommandError> {
        Ok(self.try_ask(method, path, body)??)
    }

    /// The JSON of a successful response, or the registry's error.
    pub(super) fn try_ask(
        &self,
        method: &str,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Result<Value, schema::Error>, CommandError> {
        let body = body.map(Value::to_string).unwrap_or_default();
        let response = match self.send(method, path, body.as_bytes())? {
            Ok(response) => response,
            Err(error) => return Ok(Err(error)),
        };
        let invalid = |error| {
            ClientError::Other(format!(
                "{}: invalid response: {error}",
                self.registry.remote
            ))
        };
        Ok(Ok(serde_json::from_slice(&response).map_err(invalid)?))
    }

    /// The schema of an id with its references, or why the registry has none.
    pub(super) fn download(&self, id: i32) -> Result<Result<Bundle, String>, CommandError> {
        let mut download = Download::new(id);
        loop {
            let body = match self.send("GET", &download.path(), &[])? {
                Err(error) if matches!(error.status(), 403 | 404) => return Ok(Err(error.message)),
                body => body?,
            };
            if let Some(ended) = download.handle_body(&body).transpose() {
                return Ok(ended);
            }
        }
    }
}
