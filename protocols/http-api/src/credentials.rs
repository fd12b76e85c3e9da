//! The ways in which a request names its user and password.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;

use crate::query::Query;

/// The user and the password, from the `Authorization` header or else from InfluxDB's `u` and `p`.
///
/// A token is `USER:PASSWORD`, or the password of the user that `org` names. It may also take the
/// place of the password if the user is empty.
#[must_use]
pub fn parse(header: &[u8], query: &str) -> Option<(String, Vec<u8>)> {
    let parameter = |name| Some(Query::parse(query).ok()?.bytes(name)?.to_vec());
    let (user, secret) = if header.is_empty() {
        (parameter("u").unwrap_or_default(), parameter("p")?)
    } else {
        let (scheme, value) = str::from_utf8(header).ok()?.split_once(' ')?;
        match scheme.to_ascii_lowercase().as_str() {
            "basic" => split(&BASE64.decode(value.trim()).ok()?)?,
            "token" | "bearer" => (Vec::new(), value.trim_start().into()),
            _ => return None,
        }
    };
    let (user, password) = match user.is_empty() {
        true => split(&secret).or_else(|| Some((parameter("org")?, secret)))?,
        false => (user, secret),
    };
    Some((String::from_utf8(user).ok()?, password))
}

fn split(pair: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
    let mut parts = pair.splitn(2, |byte| *byte == b':').map(<[u8]>::to_vec);
    Some((parts.next()?, parts.next()?))
}
