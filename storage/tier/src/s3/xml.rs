//! The XML documents of S3, read by local names, because stores differ in their namespaces.

use xmlparser::{ElementEnd, Token, Tokenizer};

/// Calls `visit` at the end of each element, with the names from the root to it and with its text.
/// `None` if the document is malformed or incomplete, or if `visit` returns `None`.
pub(super) fn visit_elements(
    document: &[u8],
    mut visit: impl FnMut(&[&str], &str) -> Option<()>,
) -> Option<()> {
    let document = std::str::from_utf8(document).ok()?.trim_start();
    let (mut path, mut content) = (Vec::new(), String::new());
    for token in Tokenizer::from(document) {
        let token = token.ok()?;
        if let Token::ElementStart { local, .. } = token {
            path.push(local.as_str());
            content.clear();
        } else if let Token::Text { text } = token {
            unescape(&text, &mut content)?;
        } else if let Token::Cdata { text, .. } = token {
            content.push_str(&text);
        } else if let Token::ElementEnd { end, .. } = token {
            match end {
                ElementEnd::Open => continue,
                ElementEnd::Close(_, name) if path.last() != Some(&name.as_str()) => return None,
                ElementEnd::Close(..) | ElementEnd::Empty => visit(&path, &content)?,
            }
            path.pop();
            content.clear();
            if path.is_empty() {
                return Some(());
            }
        }
    }
    None
}

fn unescape(mut text: &str, output: &mut String) -> Option<()> {
    while let Some((plain, rest)) = text.split_once('&') {
        let (name, rest) = rest.split_once(';')?;
        output.push_str(plain);
        output.push(match name {
            "amp" => '&',
            "lt" => '<',
            "gt" => '>',
            "quot" => '"',
            "apos" => '\'',
            _ => char::from_u32(match name.strip_prefix("#x") {
                Some(hex) => u32::from_str_radix(hex, 16).ok()?,
                None => name.strip_prefix('#')?.parse().ok()?,
            })?,
        });
        text = rest;
    }
    output.push_str(text);
    Some(())
}
