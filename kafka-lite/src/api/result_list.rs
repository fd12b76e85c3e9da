//! Responses that are a throttle time and one list of results, encoded result by result.
//!
//! What it is        the way for results that are much larger as structures than on the wire: all
//!                   configs of each of thousands of topics.
//! What it is not    another form: the bytes are those of [`super::encode_response`].

use std::collections::BTreeSet;

use super::{ApiTable, create_topics, describe_configs};
use crate::error::EncodeError;
use crate::header::encode_response_header;
use crate::primitive::{EncodedFrame, Encoder, Wire};

/// An element of such a response.
pub trait ListedResult<'a>: Wire<'a> {
    /// The ranges of versions of the API.
    const API: &'static ApiTable;
}

impl<'a> ListedResult<'a> for create_topics::CreatableTopicResult<'a> {
    const API: &'static ApiTable = &create_topics::API;
}

impl<'a> ListedResult<'a> for describe_configs::DescribeConfigsResult<'a> {
    const API: &'static ApiTable = &describe_configs::API;
}

/// Encodes the response that has these results and no throttle time, with its header as one frame.
/// It awaits `pause` between two results, so that the caller can do other work.
///
/// # Errors
/// If the version is not accepted, or a field has no form in it.
pub async fn encode_results<'a, R: ListedResult<'a>, F: Future<Output = ()>>(
    correlation_id: i32,
    version: i16,
    results: impl ExactSizeIterator<Item = R>,
    pause: impl Fn() -> F,
) -> Result<EncodedFrame, EncodeError> {
    if !R::API.is_accepted(version) {
        return Err(EncodeError::new("the version is not supported"));
    }
    let (throttle_time_ms, tagged_fields_count) = (0_i32, 0);
    let (mut encoder, mut tails) = (Encoder::new(), BTreeSet::new());
    encode_response_header(&mut encoder, R::API, version, correlation_id);
    encoder.set_version(version, R::API.is_flexible(version));
    throttle_time_ms.encode(&mut encoder)?;
    encoder.put_array_length(results.len())?;
    for (index, result) in results.enumerate() {
        if index > 0 {
            pause().await;
        }
        encoder.put_element(&result, &mut tails)?;
    }
    if encoder.is_flexible() {
        encoder.put_unsigned_varint(tagged_fields_count);
    }
    encoder.finish()
}

#[cfg(test)]
mod tests {
    use std::future::ready;
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use super::create_topics::{CreatableTopicResult, CreateTopicsResponse};
    use super::describe_configs::{DescribeConfigsResponse, DescribeConfigsResult};
    use super::{ListedResult, encode_results};
    use crate::api::{ResponseMessage, encode_response};

    fn assert_same<'a, R: ListedResult<'a> + Clone>(
        whole: &impl ResponseMessage<'a>,
        results: &[R],
    ) {
        for version in R::API.first_accepted..=R::API.last {
            let encoded = pin!(encode_results(7, version, results.iter().cloned(), || {
                ready(())
            }));
            let Poll::Ready(Ok(frame)) = encoded.poll(&mut Context::from_waker(Waker::noop()))
            else {
                panic!("version {version} was not encoded");
            };
            let expected = encode_response(7, version, whole).unwrap();
            assert_eq!(frame.to_vec(), expected.to_vec(), "{version}");
            assert_eq!(frame.pieces[1].as_ptr(), frame.pieces[5].as_ptr());
        }
    }

    #[test]
    fn elements_one_by_one_give_the_same_bytes_and_share_what_is_equal() {
        let mut created = CreateTopicsResponse::default();
        let mut described = DescribeConfigsResponse::default();
        for (letter, count) in [("a", 900), ("a", 3), ("b", 900), ("a", 900)] {
            created.topics.push(CreatableTopicResult {
                error_message: Some(letter.repeat(count).into()),
                ..CreatableTopicResult::default()
            });
            described.results.push(DescribeConfigsResult {
                error_message: Some(letter.repeat(count).into()),
                ..DescribeConfigsResult::default()
            });
        }
        assert_same(&created, &created.topics);
        assert_same(&described, &described.results);
    }
}
