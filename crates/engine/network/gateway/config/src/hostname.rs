//! Host names with an optional leading wildcard label, as Gateway API defines them.

/// Returns whether `pattern` covers `name`, which may be a wildcard too. A wildcard stands for one or more labels.
pub fn covers(pattern: &str, name: &str) -> bool {
    match pattern.strip_prefix('*') {
        Some(suffix) => name.len() > suffix.len() && name.ends_with(suffix),
        None => pattern == name,
    }
}

/// Returns the names that both patterns cover.
pub fn intersection<'a>(one: &'a str, other: &'a str) -> Option<&'a str> {
    let narrower = covers(one, other).then_some(other);
    narrower.or(covers(other, one).then_some(one))
}

/// Returns the suffixes of the wildcards that cover `name`, longest first: `.b.c` and `.c` for `a.b.c`.
pub fn wildcard_suffixes(name: &str) -> impl Iterator<Item = &str> {
    let dots = name.match_indices('.').filter(|(at, _)| *at > 0);
    dots.map(|(at, _)| &name[at..])
}
