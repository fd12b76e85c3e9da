//! Password hashes that were imported from a Mosquitto password file.
//!
//! They verify plain passwords only: SCRAM needs keys that they do not yield.
//!
//! Invariants        1. a hash that parses has a bounded cost in memory and time.
//! Source            mosquitto_passwd(1); RFC 8018; RFC 9106 and the PHC string format.

use std::collections::BTreeMap;

use argon2::{Algorithm, Argon2, Params, Version};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use mqtt_wire::limits::PASSWORD_ITERATIONS_MAX;
use subtle::ConstantTimeEq;

use crate::acl::{ANONYMOUS, WILDCARD};
use crate::limits::{ARGON2_KIB_MAX, ARGON2_PASSES_MAX, ITERATIONS, SALT_BYTES_MAX};
use crate::user::{Hash, check_name};

/// Least bytes of a salt; Mosquitto's have 12 or 64.
const SALT_BYTES_MIN: usize = 8;

/// Least bytes of an argon2id hash; shorter ones would match other passwords.
const ARGON2_HASH_BYTES_MIN: usize = 16;

/// One hash.
#[derive(Clone)]
pub struct ImportedHash {
    function: Function,
    salt: Vec<u8>,
    hash: Vec<u8>,
}

#[derive(Clone)]
enum Function {
    /// `$6$`: SHA-512 of the password and the salt.
    Sha512,
    /// `$7$`: PBKDF2 with HMAC-SHA-512 and these iterations.
    Pbkdf2(u32),
    Argon2id(Params),
}

/// Reads a password file into user names and the texts of their hashes.
///
/// # Errors
/// The first line that cannot be imported, with its number. It never quotes a hash or password.
pub fn parse_file(text: &str) -> Result<Vec<(&str, &str)>, String> {
    let (mut users, mut lines) = (Vec::new(), BTreeMap::new());
    for (number, line) in (1_usize..).zip(text.lines().map(str::trim)) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let refused = |reason: &str| format!("line {number}: {reason}");
        let mut fields = line.split(':').map(str::trim);
        let (Some(name), Some(hash)) = (fields.next(), fields.next()) else {
            return Err(refused("expected USER:HASH"));
        };
        check_name(name).map_err(|reason| refused(&format!("the user name {reason}")))?;
        if name == ANONYMOUS {
            return Err(refused(
                "the user name ANONYMOUS stands for clients without a name",
            ));
        }
        if name == WILDCARD {
            return Err(refused("the user name * stands for all users in ACLs"));
        }
        ImportedHash::parse(hash).map_err(|reason| refused(&reason))?;
        if let Some(earlier) = lines.insert(name, number) {
            return Err(refused(&format!("line {earlier} has the same user")));
        }
        users.push((name, hash));
    }
    Ok(users)
}

impl ImportedHash {
    /// Reads what follows the colon in a password file.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn parse(text: &str) -> Result<Self, String> {
        let fields: Vec<&str> = text.splitn(7, '$').collect();
        let (function, salt, hash) = match *fields.as_slice() {
            ["", "6", salt, hash] => (Function::Sha512, salt, hash),
            ["", "7", iterations, salt, hash] => {
                let iterations = cost("the iterations", iterations, PASSWORD_ITERATIONS_MAX)?;
                (Function::Pbkdf2(iterations), salt, hash)
            }
            ["", "argon2id", "v=19", costs, salt, hash] => (argon2id(costs)?, salt, hash),
            ["", _, _, ..] => {
                let forms = "$6$SALT$HASH, $7$ITERATIONS$SALT$HASH or $argon2id$v=19$...";
                return Err(format!("unsupported hash; expected {forms}"));
            }
            _ => return Err("the password is not hashed; run `mosquitto_passwd -U`".to_owned()),
        };
        let hash_bytes_max = Hash::Sha512.size_bytes();
        let hash_bytes_min = match function {
            Function::Argon2id(_) => ARGON2_HASH_BYTES_MIN,
            Function::Sha512 | Function::Pbkdf2(_) => hash_bytes_max,
        };
        Ok(Self {
            function,
            salt: decode("salt", salt, SALT_BYTES_MIN, SALT_BYTES_MAX)?,
            hash: decode("hash", hash, hash_bytes_min, hash_bytes_max)?,
        })
    }

    /// The memory that [`ImportedHash::verify`] allocates.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        match &self.function {
            Function::Argon2id(params) => u64::from(params.m_cost()) * 1024,
            Function::Sha512 | Function::Pbkdf2(_) => 0,
        }
    }

    /// Whether it costs more than any SCRAM credential.
    pub(crate) fn is_expensive(&self) -> bool {
        match self.function {
            Function::Sha512 => false,
            Function::Pbkdf2(iterations) => iterations > *ITERATIONS.end(),
            Function::Argon2id(_) => true,
        }
    }

    /// Whether this is the password. It must not run on a shard.
    pub(crate) fn verify(&self, password: &[u8]) -> bool {
        let offered = match &self.function {
            Function::Sha512 => Hash::Sha512.digest(&[password, &self.salt].concat()),
            Function::Pbkdf2(iterations) => {
                Hash::Sha512.salt_password(password, &self.salt, *iterations)
            }
            Function::Argon2id(params) => {
                let mut offered = vec![0; self.hash.len()];
                let function = Argon2::new(Algorithm::Argon2id, Version::V0x13, params.clone());
                let hashed = function.hash_password_into(password, &self.salt, &mut offered);
                if hashed.is_err() {
                    return false;
                }
                offered
            }
        };
        offered.ct_eq(&self.hash).into()
    }

    /// Its hash and its salt.
    pub(crate) fn identity(&self) -> Vec<u8> {
        [&self.hash[..], &self.salt].concat()
    }
}

fn cost(name: &str, text: &str, max: u32) -> Result<u32, String> {
    let value = text.parse().ok().filter(|value| (1..=max).contains(value));
    value.ok_or_else(|| format!("{name} must be a number from 1 to {max}"))
}

/// Reads `m=47104,t=1,p=1`.
fn argon2id(costs: &str) -> Result<Function, String> {
    let pairs: Vec<_> = costs
        .splitn(4, ',')
        .map(|one| one.split_once('='))
        .collect();
    let [Some(("m", memory)), Some(("t", passes)), Some(("p", lanes))] = *pairs.as_slice() else {
        return Err("expected the argon2id parameters m, t and p".to_owned());
    };
    let memory = cost("the argon2id memory m (KiB)", memory, ARGON2_KIB_MAX)?;
    let passes = cost("the argon2id passes t", passes, ARGON2_PASSES_MAX)?;
    let lanes = cost("the argon2id lanes p", lanes, Params::MAX_P_COST)?;
    let params = Params::new(memory, passes, lanes, None);
    let params = params.map_err(|error| format!("invalid argon2id parameters: {error}"))?;
    Ok(Function::Argon2id(params))
}

/// Mosquitto pads its own forms, and argon2id has no padding.
fn decode(name: &str, text: &str, least: usize, most: usize) -> Result<Vec<u8>, String> {
    let bytes = BASE64.decode(text.trim_end_matches('='));
    let bytes = bytes.map_err(|_| format!("the {name} is not base64"))?;
    match bytes.len() {
        count if count < least => Err(format!("the {name} has {count} bytes, and needs {least}")),
        count if count > most => Err(format!("the {name} has more than {most} bytes")),
        _ => Ok(bytes),
    }
}

#[cfg(test)]
mod tests {
    use super::{ImportedHash, parse_file};

    /// Of the password `secret`: two from `mosquitto_passwd`, one from libargon2.
    const HASHES: [&str; 3] = [
        "$6$0SeYCBiWbexRpVkw$\
         m0CXtT0Yc+lirxRQ2CNjwKb7B9DJlaKpwlL4CkV1uYa17E2qwmUtxtywHTtxyAIKEpDE/TJO6xi3T5zayRy8VA==",
        "$7$101$DM9mUY9MxETFbE9L$\
         u5mhdW3rLHD4MuOPtK6ZDFxFfPzuFLuxrUvg3IdFV8U6dwLbJ3oZ4vhEkOO8dq6q0PL2nUn4JD63SeeFdvwxcg==",
        "$argon2id$v=19$m=64,t=2,p=2$c2FsdCBvZiB0ZXN0$m+u24oEWJDunc38FApIWOGLgWkXq2XQDf/B97zCSUnA",
    ];

    #[test]
    fn each_form_verifies_only_its_password() {
        for text in HASHES {
            let hash = ImportedHash::parse(text).unwrap();
            assert!(hash.verify(b"secret"), "{text}");
            assert!(!hash.verify(b"Secret") && !hash.verify(b""), "{text}");
        }
    }

    #[test]
    fn a_line_that_cannot_be_imported_is_named_and_not_quoted() {
        let [sha, pbkdf2, argon] = HASHES;
        let good = format!("# users\r\n\r\n a b : {sha} \r\n");
        assert_eq!(parse_file(&good).unwrap(), [("a b", sha)]);
        for (line, cause) in [
            ("canary".to_owned(), "USER:HASH"),
            ("b:canary".to_owned(), "not hashed"),
            ("b:$2y$10$canary".to_owned(), "unsupported"),
            (format!("a b:{sha}"), "line 3 has the same user"),
            (format!("*:{sha}"), "all users"),
            (format!(":{sha}"), "user name"),
            (format!("b:{}", sha.split_at(sha.len() - 4).0), "63 bytes"),
            (format!("b:{sha}!"), "base64"),
            (
                format!("b:{}", pbkdf2.replace("$101$", "$0$")),
                "iterations",
            ),
            (format!("b:{}", argon.replace("m=64", "m=65537")), "memory"),
            (format!("b:{}", argon.replace("t=2", "t=99")), "passes"),
            (format!("b:{}", argon.replace("p=2", "p=9")), "invalid"),
            (format!("b:{}", argon.replace("id$", "i$")), "unsupported"),
        ] {
            let error = parse_file(&format!("{good}{line}")).unwrap_err();
            assert!(error.starts_with("line 4: "), "{error}");
            assert!(
                error.contains(cause) && !error.contains("canary"),
                "{error}"
            );
        }
    }
}
