//! The server's side of SASL PLAIN and SCRAM.
//!
//! Invariants        1. a proof counts only for the nonce of its own exchange (CVE-2024-56128).
//!                   2. nobody logs in on behalf of another user.
//! Source            RFC 4616, RFC 5802, RFC 7677. Like Kafka, without channel binding or SASLprep.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use subtle::ConstantTimeEq;

use crate::user::Credential;

/// The user and password of a PLAIN token.
#[must_use]
pub fn parse_plain(token: &[u8]) -> Option<(&str, &[u8])> {
    let mut parts = std::str::from_utf8(token).ok()?.split('\0');
    let (authorized, user, password) = (parts.next()?, parts.next()?, parts.next()?);
    let is_own = authorized.is_empty() || authorized == user;
    let is_valid = parts.next().is_none() && !user.is_empty() && !password.is_empty();
    (is_own && is_valid).then_some((user, password.as_bytes()))
}

/// Decodes a `saslname`, in which `=` only begins `=2C` or `=3D`.
fn decode_name(name: &str) -> Option<String> {
    let mut parts = name.split('=');
    let mut decoded = parts.next()?.to_owned();
    for part in parts {
        match part.split_at_checked(2)? {
            ("2C", rest) => decoded.extend([",", rest]),
            ("3D", rest) => decoded.extend(["=", rest]),
            _ => return None,
        }
    }
    Some(decoded).filter(|name| !name.is_empty() && !name.contains('\0'))
}

/// Whether an attribute after the required ones may be ignored. Kafka's extensions have longer
/// names than the RFC's single letter. `m` is mandatory, and delegation tokens are not supported.
fn is_optional_extension(attribute: &str) -> bool {
    attribute.split_once('=').is_some_and(|(name, value)| {
        let is_name = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphabetic());
        let is_defined = name.len() == 1 && "aceimnprsv".contains(name);
        let is_token = name == "tokenauth" && value.eq_ignore_ascii_case("true");
        is_name && !is_defined && !is_token && !value.is_empty() && !value.contains('\0')
    })
}

/// The first message of a SCRAM client.
#[derive(Debug)]
pub struct ClientFirst {
    /// The name that the client claims.
    pub user: String,
    /// The GS2 header, which the final message repeats.
    header: String,
    bare: String,
    nonce: String,
}

/// An exchange that waits for the client's proof.
#[derive(Debug)]
pub struct Challenge {
    first: ClientFirst,
    credential: Credential,
    nonce: String,
    message: String,
}

impl ClientFirst {
    /// `None` if the token is malformed or asks for what is not supported.
    #[must_use]
    pub fn parse(token: &[u8]) -> Option<Self> {
        let mut parts = std::str::from_utf8(token).ok()?.splitn(3, ',');
        let (binding, authorized, bare) = (parts.next()?, parts.next()?, parts.next()?);
        let mut attributes = bare.split(',');
        let name = attributes.next()?.strip_prefix("n=")?;
        let nonce = attributes.next()?.strip_prefix("r=")?;
        let is_own = authorized.is_empty() || authorized.strip_prefix("a=") == Some(name);
        let is_nonce = !nonce.is_empty() && nonce.bytes().all(|byte| byte.is_ascii_graphic());
        let is_valid = matches!(binding, "n" | "y") && is_own && is_nonce;
        let user = decode_name(name)?;
        (is_valid && attributes.all(is_optional_extension)).then(|| Self {
            user,
            header: format!("{binding},{authorized},"),
            bare: bare.to_owned(),
            nonce: nonce.to_owned(),
        })
    }

    /// Challenges the client. `server_nonce` is unpredictable and has no comma.
    #[must_use]
    pub fn challenge(self, credential: Credential, server_nonce: &str) -> Challenge {
        let nonce = format!("{}{server_nonce}", self.nonce);
        let salt = BASE64.encode(&credential.salt);
        Challenge {
            message: format!("r={nonce},s={salt},i={}", credential.iterations),
            first: self,
            credential,
            nonce,
        }
    }
}

impl Challenge {
    /// The token for the client.
    #[must_use]
    pub fn token(&self) -> &[u8] {
        self.message.as_bytes()
    }

    /// The name that the client claims.
    #[must_use]
    pub fn user(&self) -> &str {
        &self.first.user
    }

    /// Checks the client's final message and returns the server's, if the proof is right.
    #[must_use]
    pub fn verify(&self, token: &[u8]) -> Option<Vec<u8>> {
        let (without_proof, proof) = std::str::from_utf8(token).ok()?.rsplit_once(",p=")?;
        let mut attributes = without_proof.split(',');
        let binding = BASE64.decode(attributes.next()?.strip_prefix("c=")?).ok()?;
        let nonce = attributes.next()?.strip_prefix("r=")?;
        attributes.all(is_optional_extension).then_some(())?;
        // librdkafka before 2.6.1 repeats its own nonce in front; Kafka accepts that too.
        let is_fresh =
            nonce == self.nonce || nonce.strip_prefix(&self.first.nonce) == Some(&*self.nonce);
        let Credential {
            hash,
            stored_key,
            server_key,
            ..
        } = &self.credential;
        let proof = BASE64.decode(proof).ok()?;
        if !is_fresh || binding != self.first.header.as_bytes() || proof.len() != hash.size_bytes()
        {
            return None;
        }
        let signed = format!("{},{},{without_proof}", self.first.bare, self.message);
        let signature = hash.hmac(stored_key, signed.as_bytes());
        let client_key: Vec<u8> = proof.iter().zip(signature).map(|(a, b)| a ^ b).collect();
        let is_right: bool = hash.digest(&client_key).ct_eq(stored_key).into();
        let own_proof = BASE64.encode(hash.hmac(server_key, signed.as_bytes()));
        is_right.then(|| format!("v={own_proof}").into_bytes())
    }
}

#[cfg(test)]
mod tests {
    use base64::Engine;

    use super::{BASE64, Challenge, ClientFirst, parse_plain};
    use crate::user::{Credential, Hash};

    const SERVER_NONCE: &str = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
    const NONCE: &str = "rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";

    /// The exchange of RFC 7677, and its salted password.
    fn challenge(server_nonce: &str) -> (Challenge, Vec<u8>) {
        let salt = BASE64.decode("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap();
        let salted = Hash::Sha256.salt_password(b"pencil", &salt, 4096);
        let credential = Credential::new(Hash::Sha256, 4096, &salt, &salted);
        let first = ClientFirst::parse(b"n,,n=user,r=rOprNGfwEbeRWgbNEkqO").unwrap();
        (first.challenge(credential, server_nonce), salted)
    }

    #[test]
    fn the_example_of_rfc_7677_succeeds_and_cannot_be_replayed() {
        let last = format!("c=biws,r={NONCE},p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=");
        let (exchange, _) = challenge(SERVER_NONCE);
        let proof = exchange.verify(last.as_bytes()).unwrap();
        assert_eq!(proof, b"v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
        assert_eq!(exchange.verify(last.replace("p=d", "p=e").as_bytes()), None);
        assert_eq!(challenge("other").0.verify(last.as_bytes()), None);
    }

    #[test]
    fn a_right_proof_over_a_wrong_nonce_or_binding_fails() {
        let (exchange, salted) = challenge(SERVER_NONCE);
        let passes = |without_proof: String| {
            let hash = Hash::Sha256;
            let signed = format!(
                "{},{},{without_proof}",
                exchange.first.bare, exchange.message
            );
            let key = hash.hmac(&salted, b"Client Key");
            let signature = hash.hmac(&hash.digest(&key), signed.as_bytes());
            let proof: Vec<u8> = key.iter().zip(signature).map(|(a, b)| a ^ b).collect();
            let last = format!("{without_proof},p={}", BASE64.encode(proof));
            exchange.verify(last.as_bytes()).is_some()
        };
        assert!(passes(format!("c=biws,r={NONCE}")));
        assert!(passes(format!("c=biws,r=rOprNGfwEbeRWgbNEkqO{NONCE}")));
        assert!(!passes(format!("c=biws,r=x{NONCE}")));
        assert!(!passes("c=biws,r=rOprNGfwEbeRWgbNEkqO".to_owned()));
        assert!(passes(format!("c=biws,r={NONCE},x=1")));
        for extension in ["", "m=1", "x=", "r=other", "p=AAAA"] {
            assert!(
                !passes(format!("c=biws,r={NONCE},{extension}")),
                "{extension}"
            );
        }
        assert!(!passes(format!("c=eSws,r={NONCE}")));
    }

    #[test]
    fn nobody_acts_for_another_user_and_unsupported_forms_fail() {
        let user = |token: &str| ClientFirst::parse(token.as_bytes()).map(|first| first.user);
        assert_eq!(user("n,a=a=2C=3D2C,n=a=2C=3D2C,r=x").unwrap(), "a,=2C");
        for token in [
            "",
            "n,a=root,n=ada,r=x",
            "p=tls-unique,,n=ada,r=x",
            "n,,m=1,n=ada,r=x",
            "n,,n=ada,r=",
            "n,,n=,r=x",
            "n,,n=a=b,r=x",
            "n,,n=a=,r=x",
            "n,,n=a=2c,r=x",
            "n,,n=a\0,r=x",
            "n,,n=ada,r=x y",
            "n,,n=ada,r=é",
            "n,,n=ada,r=x,",
            "n,,n=ada,r=x,m=1",
            "n,,n=ada,r=x,n=root",
            "n,,n=ada,r=x,1=1",
            "n,,n=ada,r=x,tokenauth=true",
        ] {
            assert_eq!(user(token), None, "{token}");
        }
        assert_eq!(user("y,,n=ada,r=x,tokenauth=false,x=a=b").unwrap(), "ada");
        for token in [&b"\0ada\0pw\0"[..], b"\0\0pw", b"\0ada\0", b"\0ada\0\xff"] {
            assert_eq!(parse_plain(token), None, "{token:?}");
        }
        assert_eq!(parse_plain(b"ada\0ada\0pw"), Some(("ada", &b"pw"[..])));
        assert_eq!(
            parse_plain(b"root\0ada\0pw").or_else(|| parse_plain(b"ada\0pw")),
            None
        );
    }
}
