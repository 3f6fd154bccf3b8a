//! Extraction of JSON field names from Rust tokens.

use proc_macro2::{Delimiter, TokenStream, TokenTree};

/// Keywords after which a bracket starts an array and not an index.
const KEYWORDS: &str = "break else if in let match mut return";
/// Our functions whose second argument is a field, or a path of fields that are joined by dots.
const ACCESSORS: &str = "at at_mut ensure_array ensure_object is_empty_or_missing is_missing items items_mut list meta \
    object object_or_insert put remove_meta set set_if_empty set_if_empty_or_missing set_if_missing set_if_zero set_meta text";
/// Methods that show that the result of a `get` is JSON.
const JSON_METHODS: &str = "as_array as_array_mut as_bool as_i64 as_object as_object_mut as_u64 get get_mut";

/// Returns each chain of field names outside `#[cfg(test)]` items, or `None` if the source is not Rust.
pub(super) fn chains(source: &str) -> Option<Vec<Vec<String>>> {
    let stream: TokenStream = source.parse().ok()?;
    let mut found = Vec::new();
    scan(&Vec::from_iter(stream), &mut found);
    Some(found)
}

fn scan(tokens: &[TokenTree], found: &mut Vec<Vec<String>>) {
    let mut chain = Vec::new();
    let mut at = 0;
    while let Some(token) = tokens.get(at) {
        let (before, rest) = tokens.split_at(at);
        if is_cfg_test(rest) {
            let is_end = |token: &TokenTree| is_punct(token, ';') || group(token, Delimiter::Brace).is_some();
            at += rest.iter().position(is_end).unwrap_or(rest.len()) + 1;
            continue;
        }
        if let Some(length) = step(before.last(), rest, &mut chain) {
            at += length;
            continue;
        }
        if !chain.is_empty() {
            found.push(std::mem::take(&mut chain));
        }
        if let TokenTree::Group(inner) = token {
            found.extend(accessor_path(before, token));
            scan(&Vec::from_iter(inner.stream()), found);
        }
        at += 1;
    }
    if !chain.is_empty() {
        found.push(chain);
    }
}

/// Adds the names of the step that `rest` starts with to `chain`, and returns its length in tokens.
fn step(previous: Option<&TokenTree>, rest: &[TokenTree], chain: &mut Vec<String>) -> Option<usize> {
    match rest {
        [token, ..] if is_punct(token, '?') => Some(1),
        [dot, method, arguments, after @ ..] if is_punct(dot, '.') => {
            let name = string(&group(arguments, Delimiter::Parenthesis)?)?;
            if is_word(method, "pointer pointer_mut") {
                let steps = name.split('/').skip(1).filter(|step| step.parse::<usize>().is_err());
                chain.extend(steps.map(str::to_owned));
            } else if is_word(method, "get get_mut") && (!chain.is_empty() || is_used_as_json(after)) {
                chain.push(name);
            } else {
                return None;
            }
            Some(3)
        }
        [token, ..] => {
            let index = group(token, Delimiter::Bracket)?;
            if matches!(&index[..], [number] if number.to_string().parse::<usize>().is_ok()) {
                return Some(1);
            }
            chain.push(string(&index).filter(|_| previous.is_some_and(ends_operand))?);
            Some(1)
        }
        [] => None,
    }
}

fn ends_operand(token: &TokenTree) -> bool {
    match token {
        TokenTree::Group(group) => group.delimiter() != Delimiter::Brace,
        TokenTree::Ident(_) => !is_word(token, KEYWORDS),
        _ => is_punct(token, '?'),
    }
}

/// Returns whether the tokens after a `get` index its result, or call a method of `Value` on it.
fn is_used_as_json(after: &[TokenTree]) -> bool {
    match after {
        [first, rest @ ..] if is_punct(first, '?') => is_used_as_json(rest),
        [first, ..] if group(first, Delimiter::Bracket).is_some() => true,
        [dot, method, arguments, ..] if is_punct(dot, '.') => {
            group(arguments, Delimiter::Parenthesis).is_some_and(|arguments| {
                is_word(method, JSON_METHODS) || arguments.first().is_some_and(|first| is_word(first, "Value"))
            })
        }
        _ => false,
    }
}

/// Returns the path in the arguments of a call, if `before` ends with one of the [`ACCESSORS`].
fn accessor_path(before: &[TokenTree], arguments: &TokenTree) -> Option<Vec<String>> {
    let (function, before) = before.split_last()?;
    if !is_word(function, ACCESSORS) || before.last().is_some_and(|token| is_punct(token, '.')) {
        return None;
    }
    let arguments = group(arguments, Delimiter::Parenthesis)?;
    let path = string(arguments.split(|token| is_punct(token, ',')).nth(1)?)?;
    // Other functions have the same names, and take a status code, a condition type or an API group.
    let is_other = [&arguments.first()?.to_string(), &path]
        .iter()
        .any(|text| text.starts_with(char::is_uppercase) || text.starts_with('"'));
    (!is_other && !path.contains('/')).then(|| path.split('.').map(str::to_owned).collect())
}

fn is_cfg_test(tokens: &[TokenTree]) -> bool {
    matches!(tokens, [hash, attribute, ..] if is_punct(hash, '#') && attribute.to_string().replace(' ', "") == "[cfg(test)]")
}

fn is_punct(token: &TokenTree, sign: char) -> bool {
    matches!(token, TokenTree::Punct(punct) if punct.as_char() == sign)
}

/// Returns whether a token is one of `words`, which are separated by spaces.
fn is_word(token: &TokenTree, words: &str) -> bool {
    matches!(token, TokenTree::Ident(ident) if words.split(' ').any(|word| ident == word))
}

fn group(token: &TokenTree, delimiter: Delimiter) -> Option<Vec<TokenTree>> {
    match token {
        TokenTree::Group(group) if group.delimiter() == delimiter => Some(group.stream().into_iter().collect()),
        _ => None,
    }
}

/// Returns the content of `tokens` if they are one string literal.
fn string(tokens: &[TokenTree]) -> Option<String> {
    let [TokenTree::Literal(literal)] = tokens else {
        return None;
    };
    Some(literal.to_string().strip_prefix('"')?.strip_suffix('"')?.to_owned())
}
