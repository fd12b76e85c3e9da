//! A connection on a SASL listener until its client has proved who it is.
//!
//! Invariants        1. only ApiVersions, SaslHandshake and the tokens are served, in this order.
//!                   2. there is one attempt per connection.
//!                   3. PLAIN is offered only inside TLS.
//! Source            KIP-43, KIP-84, KIP-152; Kafka's `SaslServerAuthenticator`.

use kafka_lite::api::sasl_authenticate::{SaslAuthenticateRequest, SaslAuthenticateResponse};
use kafka_lite::api::sasl_handshake::{SaslHandshakeRequest, SaslHandshakeResponse};
use kafka_lite::api::{ApiKey, ResponseMessage, api_versions, decode_body, encode_response};
use kafka_lite::catalog::CatalogSnapshot;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::header::{RequestHeader, Support};

use crate::sasl::{Challenge, ClientFirst, parse_plain};
use crate::user::{Credential, Hash};

const PLAIN: &str = "PLAIN";

/// The state of one login.
#[derive(Debug)]
pub struct Login {
    has_tls: bool,
    nonce: String,
    state: State,
    mechanism: &'static str,
    /// After SaslHandshake 0, tokens travel without a Kafka header.
    has_bare_tokens: bool,
    /// Correlation id and version of the request that is being answered.
    request: (i32, i16),
}

#[derive(Debug)]
enum State {
    Handshake,
    /// `None` is PLAIN.
    FirstToken(Option<Hash>),
    Proof(Box<Challenge>),
    Ended,
}

/// What to do after a frame. Responses include their length prefix and may be empty.
pub enum Step {
    /// Send this and read the next frame.
    Continue(Vec<u8>),
    /// Check the password, then call [`Login::handle_verified`].
    Verify {
        /// The name that the client claims.
        user: String,
        /// What it offers.
        password: Vec<u8>,
    },
    /// Send this; the client is this user.
    Accept(Vec<u8>, String),
    /// Send this after the penalty and close.
    Reject {
        /// The response.
        response: Vec<u8>,
        /// The name that the client claimed, if it got that far.
        user: Option<String>,
        /// For the operator.
        reason: &'static str,
    },
}

impl Step {
    /// The rejection of a client that does not follow the protocol. It gets no response.
    #[must_use]
    pub const fn violation(reason: &'static str) -> Self {
        Self::Reject {
            response: Vec::new(),
            user: None,
            reason,
        }
    }
}

impl Login {
    /// `nonce` is unpredictable, printable and has no comma.
    #[must_use]
    pub const fn new(has_tls: bool, nonce: String) -> Self {
        Self {
            has_tls,
            nonce,
            state: State::Handshake,
            mechanism: "none",
            has_bare_tokens: false,
            request: (0, 0),
        }
    }

    /// The mechanism that was agreed on.
    #[must_use]
    pub const fn mechanism(&self) -> &'static str {
        self.mechanism
    }

    /// Takes a frame without its length prefix.
    pub fn handle_frame(&mut self, catalog: &CatalogSnapshot, frame: &[u8]) -> Step {
        let state = std::mem::replace(&mut self.state, State::Ended);
        if self.has_bare_tokens {
            return self.handle_token(catalog, state, frame);
        }
        let Ok((header, body)) = RequestHeader::decode(frame) else {
            return Step::violation("the client does not speak the Kafka protocol");
        };
        self.request = (header.correlation_id, header.version);
        let step = match (header.support(), state) {
            (
                Support::Supported(ApiKey::ApiVersions) | Support::UnknownApiVersions,
                State::Handshake,
            ) => {
                self.state = State::Handshake;
                let features = catalog.features_epoch();
                let (id, version) = self.request;
                let frame = api_versions::respond(id, version, body, features, None);
                let frame = frame.ok().and_then(Result::ok);
                frame.map(|frame| Step::Continue(frame.to_vec()))
            }
            (Support::Supported(ApiKey::SaslHandshake), State::Handshake) => {
                let request = decode_body::<SaslHandshakeRequest<'_>>(header.version, body).ok();
                request.map(|request| self.handle_handshake(&request))
            }
            (_, State::Handshake) => {
                Some(Step::violation("the client sent a request without SASL"))
            }
            (Support::Supported(ApiKey::SaslAuthenticate), state) => {
                let request = decode_body::<SaslAuthenticateRequest<'_>>(header.version, body).ok();
                request.map(|request| self.handle_token(catalog, state, &request.auth_bytes))
            }
            _ => Some(Step::violation(
                "the client did not finish its SASL exchange",
            )),
        };
        step.unwrap_or_else(|| Step::violation("malformed request"))
    }

    /// Takes the outcome of [`Step::Verify`].
    #[must_use]
    pub fn handle_verified(&self, user: String, is_right: bool) -> Step {
        self.conclude(user, is_right.then(Vec::new))
    }

    fn handle_handshake(&mut self, request: &SaslHandshakeRequest<'_>) -> Step {
        let scram = Hash::ALL.map(|hash| (hash.mechanism(), Some(hash)));
        let plain = self.has_tls.then_some((PLAIN, None));
        let offered = || scram.into_iter().chain(plain);
        let mut response = SaslHandshakeResponse {
            error_code: ErrorCode::None,
            mechanisms: offered().map(|(name, _)| name.into()).collect(),
        };
        let Some((name, hash)) = offered().find(|(name, _)| *name == request.mechanism) else {
            response.error_code = ErrorCode::UnsupportedSaslMechanism;
            return Step::Reject {
                response: self.encode(&response),
                user: None,
                reason: "unsupported SASL mechanism (PLAIN needs TLS)",
            };
        };
        (self.mechanism, self.state) = (name, State::FirstToken(hash));
        self.has_bare_tokens = self.request.1 == 0;
        Step::Continue(self.encode(&response))
    }

    fn handle_token(&mut self, catalog: &CatalogSnapshot, state: State, token: &[u8]) -> Step {
        let step = match state {
            State::FirstToken(None) => parse_plain(token).map(|(user, password)| Step::Verify {
                user: user.to_owned(),
                password: password.to_vec(),
            }),
            State::FirstToken(hash) => ClientFirst::parse(token).map(|first| {
                let credential = Credential::find(catalog, &first.user, hash);
                let challenge = first.challenge(credential, &self.nonce);
                let response = self.encode_token(challenge.token());
                self.state = State::Proof(Box::new(challenge));
                Step::Continue(response)
            }),
            State::Proof(challenge) => {
                Some(self.conclude(challenge.user().to_owned(), challenge.verify(token)))
            }
            State::Handshake | State::Ended => None,
        };
        step.unwrap_or_else(|| self.reject(None, "malformed SASL token"))
    }

    fn conclude(&self, user: String, last_token: Option<Vec<u8>>) -> Step {
        match last_token {
            Some(token) => Step::Accept(self.encode_token(&token), user),
            None => self.reject(Some(user), "wrong user name or password"),
        }
    }

    fn reject(&self, user: Option<String>, reason: &'static str) -> Step {
        let mut response = Vec::new();
        if !self.has_bare_tokens {
            response = self.encode(&SaslAuthenticateResponse {
                error_code: ErrorCode::SaslAuthenticationFailed,
                error_message: Some(format!("Authentication failed: {reason}").into()),
                ..SaslAuthenticateResponse::default()
            });
        }
        Step::Reject {
            response,
            user,
            reason,
        }
    }

    fn encode_token(&self, token: &[u8]) -> Vec<u8> {
        if self.has_bare_tokens {
            let length = u32::try_from(token.len()).unwrap_or(u32::MAX);
            return [&length.to_be_bytes(), token].concat();
        }
        self.encode(&SaslAuthenticateResponse {
            auth_bytes: token.into(),
            ..SaslAuthenticateResponse::default()
        })
    }

    #[expect(
        clippy::expect_used,
        reason = "the version is a supported one, strings are constants, and a token is short"
    )]
    fn encode<'a>(&self, response: &impl ResponseMessage<'a>) -> Vec<u8> {
        let (correlation_id, version) = self.request;
        let frame = encode_response(correlation_id, version, response);
        frame.expect("a SASL response fits its version").to_vec()
    }
}

#[cfg(test)]
mod tests {
    use kafka_lite::api::Message;
    use kafka_lite::api::sasl_authenticate::SaslAuthenticateRequest;

    use super::{Login, Step};
    use crate::limits::LOGIN_FRAME_BYTES_MAX;

    #[test]
    fn the_longest_token_and_a_rejection_are_encoded_in_every_version() {
        // A challenge repeats the client's nonce, and adds the server's and a salt.
        let token = vec![b'r'; 2 * LOGIN_FRAME_BYTES_MAX];
        for version in 0..=SaslAuthenticateRequest::API.last {
            let mut login = Login::new(false, "nonce".to_owned());
            login.request = (7, version);
            assert!(login.encode_token(&token).len() > token.len());
            let Step::Reject { response, .. } = login.reject(None, "wrong password") else {
                panic!("expected a rejection");
            };
            assert!(String::from_utf8_lossy(&response).contains("wrong password"));
        }
    }
}
