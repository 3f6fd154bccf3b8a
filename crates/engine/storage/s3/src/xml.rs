//! Reader of S3's XML responses. It ignores namespaces, in which servers differ.

use anyhow::{Result, bail, ensure};
use xmlparser::{ElementEnd, Reference, Stream, Token, Tokenizer};

const DEPTH_MAX: usize = 16;

/// Calls `visit` at the end of each element, with the names from the root down to it, and its text.
pub(super) fn walk(document: &str, mut visit: impl FnMut(&[&str], String)) -> Result<()> {
    let (mut path, mut content) = (Vec::new(), String::new());
    // A server sends whitespace while it completes an upload, even before the declaration.
    for token in Tokenizer::from(document.trim_start()) {
        match token? {
            Token::ElementStart { local, .. } => {
                ensure!(path.len() < DEPTH_MAX, "the XML is nested too deeply");
                path.push(local.as_str());
                content.clear();
            }
            Token::ElementEnd {
                end: ElementEnd::Close(..) | ElementEnd::Empty,
                ..
            } => {
                visit(&path, std::mem::take(&mut content));
                path.pop();
            }
            Token::Text { text } => unescape(text.as_str(), &mut content)?,
            Token::Cdata { text, .. } => content.push_str(text.as_str()),
            _ => {}
        }
    }
    ensure!(path.is_empty(), "the XML is cut off");
    Ok(())
}

fn unescape(mut text: &str, into: &mut String) -> Result<()> {
    while let Some(at) = text.find('&') {
        let mut stream = Stream::from(&text[at..]);
        let Ok(Reference::Char(character)) = stream.consume_reference() else {
            bail!("the XML has an unknown entity");
        };
        into.push_str(&text[..at]);
        into.push(character);
        text = &text[at + stream.pos()..];
    }
    into.push_str(text);
    Ok(())
}

/// Returns the text of the first element `name`, even if the document is malformed after it.
pub(super) fn element(document: &str, name: &str) -> Option<String> {
    let mut found = None;
    let _ = walk(document, |path, text| {
        if found.is_none() && path.last().is_some_and(|last| *last == name) {
            found = Some(text);
        }
    });
    found
}
