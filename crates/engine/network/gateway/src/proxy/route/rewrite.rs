//! Changes of a request's path: the URLRewrite filter, and the removal of dot segments.

use engenho_gateway_config::PathRewrite;
use http::request::Parts;
use http::uri::PathAndQuery;
use http::{StatusCode, Uri};

use super::Subject;
use crate::limits::HEAD_BYTES_MAX;
use crate::path;
use crate::proxy::reply::Refusal;
use crate::tables::matching::Path;

/// Puts the request's target in origin form. Its path stays as the client sent it, unless it has dot segments.
pub(crate) fn to_origin_form(head: &mut Parts, subject: &Subject<'_>) -> Result<(), Refusal> {
    head.uri = subject.target.clone().into();
    let sent = subject.target.path();
    if sent != subject.path && path::has_dot_segments(sent) {
        set_path(head, subject.path)?;
    }
    Ok(())
}

/// Rewrites the path. A group of a regular expression can make a `..` of the client's text, as in `/app../secret`.
pub(crate) fn rewritten(how: &PathRewrite, subject: &Subject<'_>) -> Result<String, Refusal> {
    let new = rewrite(how, subject.matched, subject.path);
    match path::has_hidden_parent(&new) {
        true => Err(Refusal::new(StatusCode::BAD_REQUEST, "the rewritten path is invalid")),
        false => Ok(new),
    }
}

/// Appends the query of `uri` to `path`.
pub(crate) fn with_query(path: &str, uri: &Uri) -> String {
    match uri.query() {
        Some(query) => format!("{path}{}{query}", if path.contains('?') { '&' } else { '?' }),
        None => path.to_owned(),
    }
}

/// Replaces the path of a request, and keeps its query.
pub(crate) fn set_path(head: &mut Parts, path: &str) -> Result<(), Refusal> {
    let target = PathAndQuery::try_from(with_query(path, &head.uri));
    head.uri = target
        .map_err(|_| Refusal::new(StatusCode::BAD_REQUEST, "the rewritten path is invalid"))?
        .into();
    Ok(())
}

/// Returns the new form of the normalised `path`, which satisfied `matched`. A template may add a query.
fn rewrite(rewrite: &PathRewrite, matched: &Path, path: &str) -> String {
    let new = match (rewrite, matched) {
        (PathRewrite::Prefix(new), Path::Prefix(old)) => {
            format!(
                "{}{}",
                new.trim_end_matches('/'),
                path.get(old.len()..).unwrap_or_default()
            )
        }
        (PathRewrite::Template(template), Path::Regex(regex, _)) => {
            let groups = regex.groups(path.as_bytes());
            let mut parts = template.split('$');
            let mut new = parts.next().unwrap_or_default().to_owned();
            for part in parts {
                match part.chars().next().and_then(|digit| digit.to_digit(10)) {
                    Some(number) => {
                        // A longer target is refused anyway, and many references would multiply the path.
                        let group = groups.get(number as usize).filter(|_| new.len() <= HEAD_BYTES_MAX);
                        new.extend(group.map(|group| String::from_utf8_lossy(group)));
                        new.push_str(&part[1..]);
                    }
                    None => new.extend(["$", part]),
                }
            }
            new
        }
        (PathRewrite::Full(new) | PathRewrite::Prefix(new) | PathRewrite::Template(new), _) => new.clone(),
    };
    if new.starts_with('/') { new } else { format!("/{new}") }
}

#[cfg(test)]
mod tests {
    use engenho_gateway_config::Pattern;

    use super::*;

    #[test]
    fn prefixes_and_groups_are_replaced() {
        for (prefix, new, path, expected) in [
            ("/foo", "/xyz", "/foo/bar", "/xyz/bar"),
            ("/foo", "/xyz/", "/foo", "/xyz"),
            ("/foo", "/", "/foo/bar", "/bar"),
            ("/foo", "", "/foo", "/"),
            ("", "/xyz", "/bar", "/xyz/bar"),
        ] {
            let (new, prefix) = (PathRewrite::Prefix(new.to_owned()), Path::Prefix(prefix.into()));
            assert_eq!(rewrite(&new, &prefix, path), expected);
        }
        let regex = Path::Regex(Box::new(Pattern::new("/app(/|$)(.*)").unwrap()), 1);
        let template = PathRewrite::Template("/$2x$7$".to_owned());
        assert_eq!(rewrite(&template, &regex, "/app/a/b"), "/a/bx$");
    }
}
