//! Checks of literals that run after type checking: homogeneous lists and maps, format strings, and patterns.

use crate::expr::{Call, Element, Expr, Kind};
use crate::patterns::{Pattern, PatternError};
use crate::types::{Substitutions, Type, more_general};

/// Byte offset in the source, and the error message.
pub(crate) type Finding = (usize, String);

/// Finds list and map literals whose members differ in type, outside of calls of `format`. With `strict`, `dyn` differs
/// from every other type, constant format strings must fit their arguments, and conversions of literals must succeed.
pub(crate) fn check(expr: &Expr, strict: bool) -> Vec<Finding> {
    let mut findings = Vec::new();
    visit(expr, strict, false, &mut findings);
    findings
}

fn visit(expr: &Expr, strict: bool, mut in_format: bool, findings: &mut Vec<Finding>) {
    match &expr.kind {
        Kind::Call(call) if &*call.function == "format" => {
            in_format = true;
            if strict
                && let Some(pattern) = call.target.as_ref().and_then(Expr::literal_text)
                && let Some(Kind::List(values)) = call.arguments.first().map(|values| &values.kind)
            {
                findings.extend(format_string(expr.at, pattern, values).err());
            }
        }
        // The type checker parses literal durations and timestamps.
        Kind::Call(call) if strict && call.is_folded() && !["duration", "timestamp"].contains(&&*call.function) => {
            if let [argument] = call.arguments.as_slice()
                && let Kind::Literal(value) = &argument.kind
                && let Some(Err(error)) = crate::convert::convert(&call.function, value)
            {
                findings.push((argument.at, format!("invalid {} argument: {error}", call.function)));
            }
        }
        Kind::List(elements) if !in_format => {
            let members = elements.iter().map(|element| (&element.value, element.optional));
            findings.extend(mismatches(members, strict).into_iter().take(1));
        }
        Kind::Map(entries) if !in_format => {
            findings.extend(mismatches(entries.iter().map(|entry| (&entry.key, false)), strict));
            let values = entries.iter().map(|entry| (&entry.value, entry.optional));
            findings.extend(mismatches(values, strict));
        }
        _ => {}
    }
    for child in expr.children() {
        visit(child, strict, in_format, findings);
    }
}

/// Reports the members whose type differs from the first member's. The flag of each member is true if it is marked
/// optional.
fn mismatches<'e>(members: impl Iterator<Item = (&'e Expr, bool)>, strict: bool) -> Vec<Finding> {
    let mut typed = members.map(|(member, optional)| match optional {
        true => (member.at, member.of.unwrap_optional().0),
        false => (member.at, member.of.clone()),
    });
    let Some((_, mut wanted)) = typed.next() else {
        return Vec::new();
    };
    let mut findings = Vec::new();
    for (at, found) in typed {
        if !strict && Substitutions::default().assign(&wanted, &found) {
            wanted = more_general(&wanted, &found);
        } else if wanted.to_string() != found.to_string() {
            findings.push((at, format!("expected type '{wanted}' but found '{found}'")));
        }
    }
    findings
}

fn format_string(at: usize, pattern: &str, values: &[Element]) -> Result<(), Finding> {
    let unparsable = |why: &str| (at, format!("could not parse formatting clause: {why}"));
    let mut rest = pattern;
    let mut used = 0;
    while let Some((_, clause)) = rest.split_once('%') {
        if let Some(after) = clause.strip_prefix('%') {
            rest = after;
            continue;
        }
        if clause.is_empty() {
            return Err((at, "unexpected end of string".to_owned()));
        }
        let Some(Element { value, .. }) = values.get(used) else {
            return Err((at, format!("index {used} out of range")));
        };
        used += 1;
        let verb = match clause.strip_prefix('.') {
            Some(precision) if precision.starts_with(|c: char| c.is_ascii_digit()) => {
                precision.trim_start_matches(|c: char| c.is_ascii_digit())
            }
            Some(_) => return Err(unparsable("error while parsing precision")),
            None => clause,
        };
        let mut letters = verb.chars();
        let Some(verb) = letters.next() else {
            return Err(unparsable("error while parsing precision"));
        };
        rest = letters.as_str();
        let (fits, rule) = clause_rule(verb, &value.of)
            .ok_or_else(|| unparsable(&format!("unrecognized formatting clause \"{verb}\"")))?;
        if !fits && value.of != Type::Dyn {
            let declared = value.of.declared();
            let name = declared.split('(').next().unwrap_or_default();
            return Err((value.at, format!("error during formatting: {rule}, was given {name}")));
        }
    }
    if used < values.len() {
        let given = values.len();
        let message = format!("too many arguments supplied to string.format (expected {used}, got {given})");
        return Err((at, message));
    }
    Ok(())
}

/// Returns whether a formatting clause accepts a type, and the message to report if not.
fn clause_rule(verb: char, of: &Type) -> Option<(bool, &'static str)> {
    let integer = matches!(of, Type::Int | Type::Uint);
    let float = matches!(of, Type::Double | Type::String);
    Some(match verb {
        's' => (
            !matches!(of, Type::Struct(_) | Type::Optional(_) | Type::Any),
            "string clause can only be used on strings, bools, bytes, ints, doubles, maps, lists, types, durations, and timestamps",
        ),
        'd' => (integer, "decimal clause can only be used on integers"),
        'o' => (integer, "octal clause can only be used on integers"),
        'f' => (float, "fixed-point clause can only be used on doubles"),
        'e' => (float, "scientific clause can only be used on doubles"),
        'b' => (
            integer || *of == Type::Bool,
            "only integers and bools can be formatted as binary",
        ),
        'x' | 'X' => (
            integer || matches!(of, Type::String | Type::Bytes),
            "only integers, byte buffers, and strings can be formatted as hex",
        ),
        _ => return None,
    })
}

/// Parses the regular expression argument of a call, if it is a literal.
pub(crate) fn pattern(call: &Call) -> Option<Result<Pattern, PatternError>> {
    let position = match (&*call.function, call.target.is_some()) {
        ("matches" | "find" | "findAll", true) => 0,
        ("matches", false) => 1,
        _ => return None,
    };
    call.arguments.get(position)?.literal_text().map(Pattern::parse)
}

/// Returns the error of the first invalid regular expression literal in an expression.
pub(crate) fn invalid_pattern(expr: &Expr) -> Option<PatternError> {
    if let Kind::Call(call) = &expr.kind
        && call.pattern.is_none()
        && let Some(Err(error)) = pattern(call)
    {
        return Some(error);
    }
    expr.children().into_iter().find_map(invalid_pattern)
}
