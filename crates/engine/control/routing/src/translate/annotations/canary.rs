//! The annotations of canaries.

use engenho_gateway_config::{Match, ValueMatch};

use crate::translate::budget::Meter;
use crate::translate::reader::{Reader, header_value};

/// Returns the alternatives of a canary: by header, then by cookie, then by weight. `never` excludes the later ones.
pub(crate) fn read(reader: &mut Reader<'_>, meter: &Meter) -> Option<Vec<Match>> {
    let condition = |name: &str, value: String, is_regex| ValueMatch {
        name: name.to_owned(),
        value,
        is_regex,
    };
    let (mut matches, mut unless) = (Vec::new(), Vec::new());
    let mut add = |wanted: ValueMatch, never: Option<ValueMatch>| {
        matches.push(Match {
            headers: vec![wanted],
            unless: unless.clone(),
            ..Match::default()
        });
        unless.extend(never);
    };
    let pattern = reader.read("canary-by-header-pattern", |text| {
        meter.regex(&[text], format!(".*(?:{text}).*"))
    });
    match (
        reader.token("canary-by-header"),
        reader.read("canary-by-header-value", header_value),
        pattern,
    ) {
        (Some(name), Some(value), _) => add(condition(&name, value, false), None),
        (Some(name), None, Some(pattern)) => add(condition(&name, pattern, true), None),
        (Some(name), None, None) => add(
            condition(&name, "always".to_owned(), false),
            Some(condition(&name, "never".to_owned(), false)),
        ),
        (None, ..) => {}
    }
    if let Some(name) = reader.token("canary-by-cookie") {
        let name: String = name.bytes().map(|byte| format!("\\x{byte:02x}")).collect();
        let cookie = |value: &str| condition("cookie", format!("(?:.*; *)?{name}={value}(?:;.*)?"), true);
        add(cookie("always"), Some(cookie("never")));
    }
    let (weight, total) = (reader.number("canary-weight"), reader.number("canary-weight-total"));
    matches.extend(weight.map(|weight| Match {
        unless,
        fraction: Some((weight, total.unwrap_or(100))),
        ..Match::default()
    }));
    reader.flag("canary")?.then_some(matches)
}
