//! Parser of the string form of label selectors, with upstream's grammar and error messages.

use std::collections::BTreeSet;

use super::requirement::{Condition, Operator, Requirement};
use crate::names;

/// Parses `key=value,key in (a,b),!key,...`.
pub(super) fn requirements(text: &str) -> Result<Vec<Requirement>, String> {
    let tokens = scan(text);
    let mut parser = Parser { tokens: &tokens, at: 0 };
    parser.selector()
}

/// Validates the label value at position `index` of a requirement.
fn check_value(key: &str, index: usize, value: &str) -> Result<(), String> {
    let errors = names::label_value(value);
    if errors.is_empty() {
        return Ok(());
    }
    let errors = errors.join("; ");
    Err(format!("values[{index}][{key}]: Invalid value: {value:?}: {errors}"))
}

/// Validates the values of a set operator.
fn set(key: &str, operator: Operator, values: BTreeSet<String>) -> Result<Condition, String> {
    for (index, value) in values.iter().enumerate() {
        check_value(key, index, value)?;
    }
    Ok(Condition::Set(operator, values))
}

/// Parses the operand of `>` or `<`, which must also be a valid label value.
fn integer(key: &str, value: &str) -> Result<i64, String> {
    let number = value.parse::<i64>().map_err(|_| {
        format!("values[0]: Invalid value: {value:?}: for 'Gt', 'Lt' operators, the value must be an integer")
    })?;
    check_value(key, 0, value)?;
    Ok(number)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Word,
    Symbol,
    End,
}

type Token = (Kind, String);

fn scan(text: &str) -> Vec<Token> {
    let mut out = Vec::new();
    let mut chars = text.char_indices().peekable();
    while let Some(&(start, c)) = chars.peek() {
        if matches!(c, ' ' | '\t' | '\r' | '\n') {
            chars.next();
            continue;
        }
        let special = |c: char| matches!(c, '=' | '!' | '(' | ')' | ',' | '<' | '>');
        let mut end = start;
        if special(c) {
            // The longest operator wins.
            for len in [2, 1] {
                let Some(piece) = text.get(start..start + len) else {
                    continue;
                };
                if matches!(piece, "==" | "!=" | "=" | "!" | "(" | ")" | "," | "<" | ">") {
                    end = start + len;
                    break;
                }
            }
            out.push((Kind::Symbol, text[start..end].to_owned()));
        } else {
            end = text[start..]
                .find(|c: char| special(c) || matches!(c, ' ' | '\t' | '\r' | '\n'))
                .map_or(text.len(), |n| start + n);
            out.push((Kind::Word, text[start..end].to_owned()));
        }
        while chars.peek().is_some_and(|(at, _)| *at < end) {
            chars.next();
        }
    }
    out.push((Kind::End, String::new()));
    out
}

struct Parser<'a> {
    tokens: &'a [Token],
    at: usize,
}

impl Parser<'_> {
    fn peek(&self) -> (Kind, &str) {
        let (kind, text) = &self.tokens[self.at.min(self.tokens.len() - 1)];
        (*kind, text)
    }

    fn next(&mut self) -> (Kind, String) {
        let (kind, text) = self.peek();
        let token = (kind, text.to_owned());
        self.at += 1;
        token
    }

    fn selector(&mut self) -> Result<Vec<Requirement>, String> {
        let mut out = Vec::new();
        loop {
            match self.peek() {
                (Kind::Word, _) | (Kind::Symbol, "!") => {
                    out.push(
                        self.requirement()
                            .map_err(|e| format!("unable to parse requirement: {e}"))?,
                    );
                    match self.next() {
                        (Kind::End, _) => return Ok(out),
                        (Kind::Symbol, s) if s == "," => match self.peek() {
                            (Kind::Word, _) | (Kind::Symbol, "!") => {}
                            (_, found) => return Err(format!("found '{found}', expected: identifier after ','")),
                        },
                        (_, found) => return Err(format!("found '{found}', expected: ',' or 'end of string'")),
                    }
                }
                (Kind::End, _) => return Ok(out),
                (_, found) => return Err(format!("found '{found}', expected: !, identifier, or 'end of string'")),
            }
        }
    }

    fn requirement(&mut self) -> Result<Requirement, String> {
        let negated = self.peek() == (Kind::Symbol, "!");
        if negated {
            self.next();
        }
        let (kind, key) = self.next();
        if kind != Kind::Word {
            return Err(format!("found '{key}', expected: identifier"));
        }
        let wrong = names::qualified(&key);
        if !wrong.is_empty() {
            return Err(format!("<nil>: Invalid value: {key:?}: {}", wrong.join("; ")));
        }
        let condition = if negated {
            Condition::Set(Operator::DoesNotExist, BTreeSet::new())
        } else if self.is_at_requirement_end() {
            Condition::Set(Operator::Exists, BTreeSet::new())
        } else {
            self.condition(&key)?
        };
        Ok(Requirement { key, condition })
    }

    fn is_at_requirement_end(&self) -> bool {
        matches!(self.peek(), (Kind::End, _) | (Kind::Symbol, ","))
    }

    /// Parses an operator and its operands.
    fn condition(&mut self, key: &str) -> Result<Condition, String> {
        let (kind, text) = self.next();
        match (kind, text.as_str()) {
            (Kind::Word, "in") => set(key, Operator::In, self.value_list()?),
            (Kind::Word, "notin") => set(key, Operator::NotIn, self.value_list()?),
            (Kind::Symbol, "=" | "==") => set(key, Operator::In, BTreeSet::from([self.value()?])),
            (Kind::Symbol, "!=") => set(key, Operator::NotIn, BTreeSet::from([self.value()?])),
            (Kind::Symbol, ">") => integer(key, &self.value()?).map(Condition::GreaterThan),
            (Kind::Symbol, "<") => integer(key, &self.value()?).map(Condition::LessThan),
            (_, found) => Err(format!("found '{found}', expected: in, notin, =, ==, !=, gt, lt")),
        }
    }

    /// Parses a single value, which may be empty.
    fn value(&mut self) -> Result<String, String> {
        if self.is_at_requirement_end() {
            return Ok(String::new());
        }
        match self.next() {
            (Kind::Word, value) => Ok(value),
            (_, found) => Err(format!("found '{found}', expected: identifier")),
        }
    }

    /// Parses `(a,b)`. An omitted value is the empty string.
    fn value_list(&mut self) -> Result<BTreeSet<String>, String> {
        match self.next() {
            (Kind::Symbol, s) if s == "(" => {}
            (_, found) => return Err(format!("found '{found}' expected: '('")),
        }
        let mut values = BTreeSet::new();
        let mut wants_value = true;
        loop {
            match self.next() {
                (Kind::Word, value) if wants_value => {
                    values.insert(value);
                    wants_value = false;
                }
                (Kind::Symbol, s) if s == "," => {
                    if wants_value {
                        values.insert(String::new());
                    }
                    wants_value = true;
                }
                (Kind::Symbol, s) if s == ")" => {
                    if wants_value {
                        values.insert(String::new());
                    }
                    return Ok(values);
                }
                (_, found) => return Err(format!("found '{found}', expected: ',', ')' or identifier")),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use crate::selector::Selector;

    fn matches(selector: &str, labels: &[(&str, &str)]) -> bool {
        let parsed = Selector::parse(selector).expect("a selector");
        parsed.matches_with(|key| labels.iter().find(|(k, _)| *k == key).map(|(_, v)| *v))
    }

    #[test]
    fn grammar_matches_upstream() {
        let labels = [("env", "prod"), ("tier", "web"), ("n", "5")];
        for yes in [
            "",
            "env",
            "env=prod",
            "env==prod",
            "env in (prod, dev)",
            "!x",
            "x!=1",
            "env,tier=web",
            "n>4",
            "n < 6",
            "x notin (a)",
        ] {
            assert!(matches(yes, &labels), "{yes}");
        }
        for no in ["x", "!env", "env!=prod", "env notin (prod)", "env=", "env in ()", "n>5"] {
            assert!(!matches(no, &labels), "{no}");
        }
        assert!(matches("env in ()", &[("env", "")]));
        for bad in [
            "env in prod",
            "env=prod,",
            "=x",
            "a b",
            "a in (b",
            "a=(",
            "-a=1",
            "a>x",
            "a=b c",
        ] {
            assert!(Selector::parse(bad).is_err(), "{bad}");
        }
    }

    proptest! {
        #[test]
        fn parser_does_not_panic(text in "\\PC{0,40}") {
            let _ = Selector::parse(&text);
        }
    }
}
