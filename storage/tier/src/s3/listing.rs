//! One page of ListObjectsV2.
//!
//! A page may have fewer keys than were asked for, or none, and still be truncated: in a versioned
//! bucket, delete markers use it up. Only the continuation token leads past those.

use percent_encoding::percent_decode_str;

use super::Outcome;
use super::xml::visit_elements;
use crate::store::{Response, TierError};

#[derive(Default)]
struct Page {
    keys: Vec<(String, u64)>,
    is_truncated: Option<bool>,
    token: Option<String>,
    is_url_encoded: bool,
}

impl Page {
    fn parse(body: &[u8]) -> Option<Self> {
        let (mut page, mut key, mut size) = (Self::default(), None, None);
        visit_elements(body, |path, text| {
            let word = text.trim();
            match path.strip_prefix(&["ListBucketResult"])? {
                ["Contents", "Key"] => key = Some(text.to_owned()),
                ["Contents", "Size"] => size = word.parse().ok(),
                ["Contents"] => page.keys.push((key.take()?, size.take()?)),
                ["IsTruncated"] => {
                    page.is_truncated = Some(word.to_ascii_lowercase().parse().ok()?)
                }
                ["NextContinuationToken"] if !word.is_empty() => page.token = Some(word.to_owned()),
                ["EncodingType"] => page.is_url_encoded = word.eq_ignore_ascii_case("url"),
                _ => {}
            }
            Some(())
        })?;
        for (key, _) in page.keys.iter_mut().filter(|_| page.is_url_encoded) {
            let spaced = key.replace('+', " ");
            *key = percent_decode_str(&spaced).decode_utf8_lossy().into_owned();
        }
        Some(page)
    }

    /// Stores on a file system sort each directory by itself, which is enough.
    fn is_sorted(&self) -> bool {
        let names = self.keys.iter().filter_map(|(key, _)| key.rsplit_once('/'));
        names.is_sorted_by(|first, second| first.0 != second.0 || first.1 <= second.1)
    }
}

pub(super) fn interpret(
    prefix: &str,
    after: Option<&str>,
    keys_max: usize,
    body: &[u8],
) -> Result<Outcome, TierError> {
    let invalid = || TierError::Unavailable("its response to a listing is not valid".to_owned());
    let mut page = Page::parse(body).ok_or_else(invalid)?;
    // What is listed may be deleted next.
    if !page.keys.iter().all(|(key, _)| key.starts_with(prefix)) {
        return Err(invalid());
    }
    if !page.is_sorted() {
        let reason = "its listings are not sorted; use a general purpose bucket";
        return Err(TierError::Refused(reason.to_owned()));
    }
    page.keys.retain(|(key, _)| Some(key.as_str()) > after);
    let has_more = page.is_truncated.unwrap_or_else(|| page.token.is_some());
    if has_more && page.keys.is_empty() {
        let reason = "it truncates a listing without a continuation token; ListObjectsV2 is needed";
        let token = page
            .token
            .ok_or_else(|| TierError::Refused(reason.to_owned()));
        return token.map(Outcome::Continue);
    }
    let is_truncated = has_more || page.keys.len() > keys_max;
    page.keys.truncate(keys_max);
    Ok(Outcome::Done(Response {
        keys: page.keys,
        is_truncated,
        ..Response::default()
    }))
}
