//! Responses as the stores document them.

use bytes::Bytes;

use super::{Credentials, Endpoint, Outcome, Reply, Request, Response, TierError, corrected_time};

fn reply(status: u16, body: impl Into<Vec<u8>>) -> Reply {
    Reply {
        status,
        body: body.into(),
        ..Reply::default()
    }
}

fn complete(request: &Request, reply: Reply) -> Result<Response, TierError> {
    super::interpret(request, reply, "us-east-1").map(|outcome| match outcome {
        Outcome::Done(response) => response,
        Outcome::Continue(token) => panic!("continues at {token}"),
    })
}

fn interpret(request: &Request, status: u16, body: Vec<u8>) -> Result<Response, TierError> {
    complete(request, reply(status, body))
}

fn get() -> Request {
    Request::Get("k".to_owned(), 2..5)
}

fn list() -> Request {
    Request::List {
        prefix: "a/".to_owned(),
        after: Some("a/1".to_owned()),
        keys_max: 2,
    }
}

fn page(attributes: &str, keys: &[&str], rest: &str) -> String {
    let entry = |key| format!("<Contents>\n <Size>7</Size><Owner/><Key>{key}</Key></Contents>");
    let entries = Vec::from_iter(keys.iter().map(entry)).concat();
    format!(
        "<?xml version='1.0'?>\n<ListBucketResult {attributes}>{entries}{rest}</ListBucketResult>"
    )
}

fn document(code: &str) -> Vec<u8> {
    format!("<Error><Code>{code}</Code><SignatureProvided>s3cr3t</SignatureProvided></Error>")
        .into()
}

#[test]
fn documented_errors_are_retried_or_reported() {
    let put = Request::Put("k".to_owned(), Bytes::new());
    for (status, code, is_retried) in [
        (500, "InternalError", true),
        (200, "InternalError", true),
        (503, "SlowDown", true),
        (503, "ServiceUnavailable", true),
        (429, "", true),
        (400, "RequestTimeout", true),
        (400, "BadDigest", true),
        (400, "IncompleteBody", true),
        (409, "OperationAborted", true),
        (400, "EntityTooLarge", false),
        (400, "KeyTooLongError", false),
        (400, "ExpiredToken", false),
        (403, "AccessDenied", false),
        (403, "SignatureDoesNotMatch", false),
        (403, "InvalidObjectState", false),
        (301, "PermanentRedirect", false),
        (307, "TemporaryRedirect", false),
        (404, "NoSuchBucket", false),
        (501, "NotImplemented", false),
    ] {
        let error = interpret(&put, status, document(code)).unwrap_err();
        assert_eq!(
            matches!(error, TierError::Unavailable(_)),
            is_retried,
            "{error}"
        );
        assert!(error.to_string().contains(code) && !error.to_string().contains("s3cr3t"));
    }
}

#[test]
fn only_the_store_can_call_an_object_missing_and_ranges_are_exact() {
    let get = |status, body| interpret(&Request::Get("k".to_owned(), 2..5), status, body);
    assert_eq!(get(206, b"abc".into()).unwrap().body, "abc");
    assert!(matches!(
        get(200, b"abc".into()),
        Err(TierError::Refused(_))
    ));
    for (status, body, is_loss) in [
        (404, document("NoSuchKey"), true),
        (416, document("InvalidRange"), true),
        (206, b"ab".into(), true),
        (404, document("NoSuchBucket"), false),
        (404, b"<html>a proxy's page</html>".into(), false),
    ] {
        assert_eq!(
            get(status, body).unwrap_err().is_data_loss(),
            is_loss,
            "{status}"
        );
    }
}

#[test]
fn a_listing_has_only_keys_below_its_prefix() {
    let list = |prefix: &str, body: &str| {
        let (prefix, after, keys_max) = (prefix.to_owned(), None, 1);
        interpret(
            &Request::List {
                prefix,
                after,
                keys_max,
            },
            200,
            body.into(),
        )
    };
    let body = "<ListBucketResult xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">\
        <IsTruncated>true</IsTruncated><NextContinuationToken>t</NextContinuationToken>\
        <Contents><Key>a/b</Key><Size>7</Size></Contents></ListBucketResult>";
    let page = list("a/", body).unwrap();
    assert_eq!(
        (page.keys, page.is_truncated),
        (vec![("a/b".to_owned(), 7)], true)
    );
    list("c/", body).unwrap_err();
    list("a/", "<html>Log in to this network</html>").unwrap_err();
}

#[test]
fn only_a_refusal_corrects_the_signing_time() {
    let date = Some("Fri, 24 May 2013 00:00:00 GMT");
    assert_eq!(corrected_time(403, date, 5_000), Some(1_369_353_600_000));
    assert_eq!(corrected_time(403, date, 1_369_353_601_000), None);
    assert_eq!(corrected_time(503, date, 5_000), None);
    assert_eq!(corrected_time(403, Some("soon"), 5_000), None);
}

#[test]
fn a_put_is_signed_with_its_digest_and_the_profiles_token() {
    let file = "[default]\naws_access_key_id=A\n\n[nas] # ours\r\n AWS_ACCESS_KEY_ID = B\r\n\
                aws_secret_access_key = c=\r\naws_session_token = T\r\n";
    let missing = Credentials::parse(file, "default").err().unwrap();
    assert_eq!(missing, "[default] has no aws_secret_access_key");
    let endpoint = Endpoint::new("http://[::1]:8333", "history", "auto").unwrap();
    let put = Request::Put("a/b".to_owned(), Bytes::new());
    let signed = endpoint.sign(&put, None, &Credentials::parse(file, "nas").unwrap(), 0);
    assert_eq!(signed.host, "[::1]:8333");
    assert_eq!(signed.header.unwrap().1, "1B2M2Y8AsgTpgAmY7PhCfg==");
    for part in [
        "/history/a/b?",
        "=B%2F19700101",
        "Token=T&",
        "=content-md5%3Bhost",
    ] {
        assert!(signed.target.contains(part), "{part}");
    }
}

#[test]
fn a_listing_is_read_in_any_namespace_and_only_if_it_is_complete() {
    for namespace in ["", "xmlns='http://doc.s3.amazonaws.com/2006-03-01'"] {
        for (key, rest) in [
            ("a/b &amp;&#x2b;", "<NextContinuationToken/>"),
            ("<![CDATA[a/b &+]]>", "<IsTruncated>False</IsTruncated>"),
            ("a%2Fb+%26%2B", "<EncodingType>url</EncodingType>"),
        ] {
            let body = page(namespace, &[key], rest).into_bytes();
            let found = interpret(&list(), 200, body.clone()).unwrap();
            assert_eq!(
                (found.keys, found.is_truncated),
                (vec![("a/b &+".to_owned(), 7)], false)
            );
            for length in 0..body.len() {
                interpret(&list(), 200, body[..length].into()).unwrap_err();
            }
        }
    }
}

#[test]
fn a_page_without_new_keys_is_not_the_end() {
    let truncated = "<IsTruncated>true</IsTruncated>";
    let token = format!("{truncated}<NextContinuationToken>t+/=</NextContinuationToken>");
    for keys in [&[][..], &["a/0", "a/1"]] {
        let outcome = super::interpret(&list(), reply(200, page("", keys, &token)), "auto");
        assert_eq!(outcome, Ok(Outcome::Continue("t+/=".to_owned())));
        complete(&list(), reply(200, page("", keys, truncated))).unwrap_err();
    }
    for (keys, rest) in [
        (&["a/2", "a/3", "a/4"][..], ""),
        (&["a/2", "a/3"], truncated),
    ] {
        let found = complete(&list(), reply(200, page("", keys, rest))).unwrap();
        assert_eq!((found.keys.len(), found.is_truncated), (2, true));
    }
    let unsorted = complete(&list(), reply(200, page("", &["a/3", "a/2"], "")));
    assert!(unsorted.unwrap_err().to_string().contains("not sorted"));
}

#[test]
fn content_range_says_what_the_body_is() {
    for (header, body, expected) in [
        ("bytes 2-4/9", "cde", Ok("cde")),
        ("bytes 2-4/*", "cde", Ok("cde")),
        ("bytes 0-5/6", "abcdef", Ok("cde")),
        ("bytes 2-3/4", "cd", Err(true)),
        ("bytes 2-3/9", "cd", Err(false)),
        ("bytes 2-4/9", "cd", Err(false)),
        ("bytes 0-2/9", "abc", Err(false)),
        ("bytes 3-5/9", "def", Err(false)),
        ("bytes 4-2/9", "cde", Err(false)),
    ] {
        for status in [200, 206] {
            let content_range = Some(header.to_owned());
            let found = complete(
                &get(),
                Reply {
                    content_range,
                    ..reply(status, body)
                },
            );
            let found = found.map(|one| one.body).map_err(|one| one.is_data_loss());
            assert_eq!(found, expected.map(Bytes::from), "{header}");
        }
    }
}

#[test]
fn a_wrong_region_is_named_and_a_right_one_is_not_blamed() {
    let (scope, other) = ("AuthorizationHeaderMalformed", "<Region>eu-west-1</Region>");
    for (status, code, fields, header, expected) in [
        (
            400,
            scope,
            other,
            None,
            "is wrong: the store expects \"eu-west-1\"",
        ),
        (
            400,
            "InvalidArgument",
            "<Message>region; expecting &#39;x&#39;</Message>",
            None,
            "\"x\"",
        ),
        (
            301,
            "PermanentRedirect",
            "",
            Some("eu-west-1"),
            "the bucket is in \"eu-west-1\"",
        ),
        (
            400,
            "InvalidRegionName",
            "",
            None,
            "tier.region \"us-east-1\" is wrong",
        ),
        (
            400,
            scope,
            "",
            Some("us-east-1"),
            "check tier.credentials.file",
        ),
        (403, "AccessDenied", other, None, "the bucket's policy"),
    ] {
        let body = format!("<Error><Code>{code}</Code>{fields}</Error>");
        let bucket_region = header.map(str::to_owned);
        let error = complete(
            &list(),
            Reply {
                bucket_region,
                ..reply(status, body)
            },
        )
        .unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[test]
fn the_errors_of_one_object_differ_from_those_of_the_bucket() {
    for (status, code, is_one_object) in [
        (403, "InvalidObjectState", true),
        (403, "AccessDenied", true),
        (403, "RetentionPolicyNotMet", true),
        (403, "ObjectLockedByBucketPolicy", true),
        (400, "KMS.DisabledException", true),
        (403, "SignatureDoesNotMatch", false),
        (401, "Unauthorized", false),
        (404, "NoSuchBucket", false),
    ] {
        let error = interpret(&get(), status, document(code)).unwrap_err();
        assert_eq!(error.may_be_one_object(), is_one_object, "{error}");
        assert!(!error.is_data_loss() && error.to_string().contains(code));
    }
}

#[test]
fn a_web_page_does_not_acknowledge_an_upload() {
    let put = Request::Put("k".to_owned(), Bytes::new());
    complete(&put, reply(200, "")).unwrap();
    complete(&put, reply(200, "<!doctype html><HTML>Log in")).unwrap_err();
}
