//! DescribeUserScramCredentials: the users and their mechanisms.
//!
//! Source            Apache Kafka 4.1, the request of that name and its response; KIP-554.

use super::table::{api, structs};
use crate::error_code::ErrorCode;
use crate::primitive::Text;

api! {
    DescribeUserScramCredentials, accepted 0..=0, advertised from 0, flexible from 0,
    DescribeUserScramCredentialsRequest<'a>, DescribeUserScramCredentialsResponse<'a>
}

structs! {
    /// A DescribeUserScramCredentials request.
    struct DescribeUserScramCredentialsRequest<'a> {
        /// `None` or empty is all users.
        users: Option<Vec<UserName<'a>>>, 0.., null 0..;
    }

    /// A user to describe.
    struct UserName<'a> {
        name: Text<'a>, 0..;
    }

    /// A DescribeUserScramCredentials response.
    struct DescribeUserScramCredentialsResponse<'a> {
        /// Milliseconds for which the broker will not read from this client; 0 is none.
        throttle_time_ms: i32, 0..;
        error_code: ErrorCode, 0..;
        error_message: Option<Text<'a>>, 0.., null 0..;
        results: Vec<DescribeUserScramCredentialsResult<'a>>, 0..;
    }

    /// One user.
    struct DescribeUserScramCredentialsResult<'a> {
        user: Text<'a>, 0..;
        error_code: ErrorCode, 0..;
        error_message: Option<Text<'a>>, 0.., null 0..;
        credential_infos: Vec<CredentialInfo>, 0..;
    }

    /// One credential, without its secrets.
    struct CredentialInfo {
        /// 1 SCRAM-SHA-256, 2 SCRAM-SHA-512.
        mechanism: i8, 0..;
        iterations: i32, 0..;
    }
}
