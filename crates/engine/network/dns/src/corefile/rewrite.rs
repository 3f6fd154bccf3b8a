//! CoreDNS's plugin `rewrite`, for names and types.

use hickory_server::proto::rr::{Name, RData, Record, RecordType};
use regex::bytes::Regex;

use super::syntax::Directive;
use super::words::{name, normalised, regex, unsupported};

/// Maximum length of a replacement. No longer text is a name.
const TEXT_BYTES_MAX: usize = 512;

/// A replacement in a normalised name.
#[derive(Debug, Clone)]
enum Replace {
    Exact(String, String),
    Prefix(String, String),
    Suffix(String, String),
    Substring(String, String),
    /// The replacement is the whole new name, with `{N}` for groups.
    Regex(Regex, String),
}

impl Replace {
    fn new(kind: &str, from: &str, to: &str) -> Result<Self, String> {
        if to.len() > TEXT_BYTES_MAX {
            return Err("the new name is too long".to_owned());
        }
        let to = normalised(to);
        Ok(match kind.to_ascii_lowercase().as_str() {
            "exact" => Self::Exact(normalised(from), name(&to).map(|_| to)?),
            "prefix" => Self::Prefix(normalised(from), to),
            "suffix" => Self::Suffix(normalised(from), to),
            "substring" => Self::Substring(normalised(from), to),
            "regex" => Self::Regex(regex(from)?, to),
            _ => return Err(unsupported(&["name", kind])),
        })
    }

    fn apply(&self, text: &str) -> Option<String> {
        match self {
            Self::Exact(from, to) => (text == from).then(|| to.clone()),
            Self::Prefix(from, to) => Some(format!("{to}{}", text.strip_prefix(from.as_str())?)),
            Self::Suffix(from, to) => Some(format!("{}{to}", text.strip_suffix(from.as_str())?)),
            Self::Substring(from, to) => text.contains(from.as_str()).then(|| text.replace(from.as_str(), to)),
            Self::Regex(from, to) => {
                let groups = from.captures(text.as_bytes())?;
                Some(groups.iter().enumerate().fold(to.clone(), |new, (index, group)| {
                    let group = String::from_utf8_lossy(group.map(|group| group.as_bytes()).unwrap_or_default());
                    new.replace(&format!("{{{index}}}"), &group)
                }))
            }
        }
    }

    fn apply_to(&self, target: &mut Name) {
        if let Some(Ok(new)) = self.apply(&normalised(&target.to_ascii())).map(|text| name(&text)) {
            *target = new;
        }
    }
}

#[derive(Debug, Clone)]
enum Change {
    Name(Replace),
    Type(RecordType, RecordType),
}

#[derive(Debug, Clone)]
pub(super) struct Rewrite {
    change: Change,
    is_last: bool,
    /// `answer auto`: the change is undone in all names of the response.
    is_auto: bool,
    /// `answer name` and `answer value`.
    owners: Vec<Replace>,
    values: Vec<Replace>,
}

impl Rewrite {
    pub(crate) fn parse(directive: &Directive) -> Result<Self, String> {
        let mut words = directive.words().split_off(1);
        words.extend(directive.options().iter().flat_map(Directive::words));
        let (is_last, words) = match words.as_slice() {
            ["continue", rest @ ..] => (false, rest),
            ["stop", rest @ ..] | rest => (true, rest),
        };
        let kind = |text: &str| {
            let kind = text.to_ascii_uppercase().parse::<RecordType>();
            kind.map_err(|_| format!("{text:?} is not a record type"))
        };
        let (change, mut answers) = match words {
            ["name", from, to] => (Change::Name(Replace::new("exact", from, to)?), &[][..]),
            ["name", how, from, to, rest @ ..] => (Change::Name(Replace::new(how, from, to)?), rest),
            ["type", from, to] => (Change::Type(kind(from)?, kind(to)?), &[][..]),
            other => return Err(unsupported(other)),
        };
        let mut rule = Self {
            is_auto: matches!(change, Change::Name(Replace::Exact(..))),
            change,
            is_last,
            owners: Vec::new(),
            values: Vec::new(),
        };
        loop {
            answers = match answers {
                [] => return Ok(rule),
                ["answer", rest @ ..] if !rest.is_empty() => rest,
                ["auto", rest @ ..] => {
                    rule.is_auto = true;
                    rest
                }
                ["name", from, to, rest @ ..] => {
                    rule.owners.push(Replace::new("regex", from, to)?);
                    rest
                }
                ["value", from, to, rest @ ..] => {
                    rule.values.push(Replace::new("regex", from, to)?);
                    rest
                }
                other => return Err(unsupported(other)),
            };
        }
    }
}

/// A query after the rules, with the changes to make to its response.
#[derive(Debug)]
pub(crate) struct Rewritten {
    pub name: Name,
    pub kind: RecordType,
    /// The changes of the records' names and of the names in their data, the last first.
    owners: Vec<Replace>,
    values: Vec<Replace>,
}

/// Applies the rules. Returns `None` if the result is not a name.
pub(super) fn apply(rules: &[Rewrite], asked: &Name, kind: RecordType) -> Option<Rewritten> {
    let mut query = Rewritten {
        name: asked.clone(),
        kind,
        owners: Vec::new(),
        values: Vec::new(),
    };
    if rules.is_empty() {
        return Some(query);
    }
    let mut text = normalised(&asked.to_ascii());
    for rule in rules {
        match &rule.change {
            Change::Type(from, to) if *from == query.kind => query.kind = *to,
            Change::Type(..) => continue,
            Change::Name(replace) => {
                let Some(new) = replace.apply(&text) else { continue };
                query.name = name(&new).ok()?;
                let old = std::mem::replace(&mut text, new);
                let undo = match replace {
                    _ if !rule.is_auto => Vec::new(),
                    Replace::Suffix(from, to) => vec![Replace::Suffix(to.clone(), from.clone())],
                    _ => vec![
                        Replace::Exact(text.clone(), old.clone()),
                        Replace::Suffix(format!(".{text}"), format!(".{old}")),
                    ],
                };
                query.owners.extend(undo.iter().chain(&rule.owners).cloned());
                query.values.extend(undo.iter().chain(&rule.values).cloned());
            }
        }
        if rule.is_last {
            break;
        }
    }
    Some(query)
}

impl Rewritten {
    /// Changes a record of the response to the query for `asked`.
    pub(crate) fn restore(&self, asked: &Name, record: &mut Record) {
        self.owners
            .iter()
            .rev()
            .for_each(|rule| rule.apply_to(&mut record.name));
        // CoreDNS leaves this to `answer`, but resolvers reject records of a name that they did not ask for.
        if self.name != *asked && record.name == self.name {
            record.name = asked.clone();
        }
        let value = match &mut record.data {
            RData::CNAME(data) => &mut data.0,
            RData::NS(data) => &mut data.0,
            RData::PTR(data) => &mut data.0,
            RData::MX(data) => &mut data.exchange,
            RData::SRV(data) => &mut data.target,
            _ => return,
        };
        self.values.iter().rev().for_each(|rule| rule.apply_to(value));
    }
}
