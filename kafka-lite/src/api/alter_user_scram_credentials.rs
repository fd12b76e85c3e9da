//! AlterUserScramCredentials: sets and deletes the credentials of users.
//!
//! Source            Apache Kafka 4.1, the request of that name and its response; KIP-554.

use std::borrow::Cow;

use super::table::{api, structs};
use crate::error_code::ErrorCode;
use crate::primitive::Text;

api! {
    AlterUserScramCredentials, accepted 0..=0, advertised from 0, flexible from 0,
    AlterUserScramCredentialsRequest<'a>, AlterUserScramCredentialsResponse<'a>
}

structs! {
    /// An AlterUserScramCredentials request.
    struct AlterUserScramCredentialsRequest<'a> {
        deletions: Vec<ScramCredentialDeletion<'a>>, 0..;
        upsertions: Vec<ScramCredentialUpsertion<'a>>, 0..;
    }

    /// A credential to delete.
    struct ScramCredentialDeletion<'a> {
        name: Text<'a>, 0..;
        /// 1 SCRAM-SHA-256, 2 SCRAM-SHA-512.
        mechanism: i8, 0..;
    }

    /// A credential to set.
    struct ScramCredentialUpsertion<'a> {
        name: Text<'a>, 0..;
        /// 1 SCRAM-SHA-256, 2 SCRAM-SHA-512.
        mechanism: i8, 0..;
        iterations: i32, 0..;
        salt: Cow<'a, [u8]>, 0..;
        /// As secret as the password: it is enough to log in with SCRAM.
        salted_password: Cow<'a, [u8]>, 0..;
    }

    /// An AlterUserScramCredentials response.
    struct AlterUserScramCredentialsResponse<'a> {
        /// Milliseconds for which the broker will not read from this client; 0 is none.
        throttle_time_ms: i32, 0..;
        results: Vec<AlterUserScramCredentialsResult<'a>>, 0..;
    }

    /// Outcome for one user.
    struct AlterUserScramCredentialsResult<'a> {
        user: Text<'a>, 0..;
        error_code: ErrorCode, 0..;
        error_message: Option<Text<'a>>, 0.., null 0..;
    }
}
