//! CoreDNS's plugin `template`, with Go templates that only insert fields of the query.

use hickory_server::proto::op::ResponseCode;
use hickory_server::proto::rr::{Name, RData, Record, RecordType};
use hickory_server::proto::serialize::txt::parse_ttl;
use regex::bytes::{Captures, Regex};

use super::syntax::Directive;
use super::words::{Zones, name, normalised, regex, unsupported};
use crate::reply::{Reply, Source};

#[derive(Debug, Clone)]
enum Piece {
    Text(String),
    Name,
    Zone,
    Type,
    /// A group of the expression, by name or number.
    Group(String),
}

/// A record in the format of a zone file.
#[derive(Debug, Clone)]
struct RecordTemplate(Vec<Piece>);

struct Fields<'a> {
    name: &'a str,
    zone: &'a Name,
    kind: RecordType,
    groups: Option<Captures<'a>>,
}

impl RecordTemplate {
    /// Parses a template for queries of the type `kind`.
    fn parse(text: &str, kind: RecordType) -> Result<Self, String> {
        let (mut pieces, mut rest) = (Vec::new(), text);
        while let Some((before, after)) = rest.split_once("{{") {
            let (action, after) = after.split_once("}}").ok_or("{{ is not closed")?;
            let piece = match Vec::from_iter(action.split_whitespace()).as_slice() {
                [".Name" | ".Question.Name"] => Piece::Name,
                [".Zone"] => Piece::Zone,
                [".Type"] => Piece::Type,
                [".Class"] => Piece::Text("IN".to_owned()),
                ["index", ".Match" | ".Group", group] => Piece::Group(group.trim_matches('"').to_owned()),
                [field] if field.starts_with(".Group.") => Piece::Group(field[".Group.".len()..].to_owned()),
                other => return Err(unsupported(other)),
            };
            pieces.extend([Piece::Text(before.to_owned()), piece]);
            rest = after;
        }
        pieces.push(Piece::Text(rest.to_owned()));
        let depends_on_query = |piece: &Piece| match piece {
            Piece::Type => kind == RecordType::ANY,
            other => matches!(other, Piece::Group(_)),
        };
        let (is_checkable, template) = (!pieces.iter().any(depends_on_query), Self(pieces));
        let example = Fields {
            name: "a.example.",
            zone: &name("example")?,
            kind,
            groups: None,
        };
        if is_checkable && template.render(&example).is_none() {
            return Err(format!("{text:?} is not a record"));
        }
        Ok(template)
    }

    fn render(&self, fields: &Fields<'_>) -> Option<Record> {
        let mut text = String::new();
        for piece in &self.0 {
            match piece {
                Piece::Text(piece) => text += piece,
                Piece::Name => text += fields.name,
                Piece::Zone => text += &fields.zone.to_ascii(),
                Piece::Type => text += &fields.kind.to_string(),
                Piece::Group(group) => {
                    let groups = fields.groups.as_ref()?;
                    let found = group.parse().map_or_else(|_| groups.name(group), |at| groups.get(at));
                    text += &String::from_utf8_lossy(found.map(|found| found.as_bytes()).unwrap_or_default());
                }
            }
        }
        record(&text)
    }
}

/// Parses `NAME [TTL] [IN] TYPE DATA`.
fn record(text: &str) -> Option<Record> {
    let (owner, mut rest) = text.trim().split_once(char::is_whitespace)?;
    let mut ttl = 3600;
    loop {
        let (word, after) = rest.trim_start().split_once(char::is_whitespace)?;
        rest = after;
        if word.starts_with(|first: char| first.is_ascii_digit()) {
            ttl = parse_ttl(word).ok()?;
        } else if !word.eq_ignore_ascii_case("IN") {
            let kind = word.to_ascii_uppercase().parse().ok()?;
            let mut data = RData::try_from_str(kind, rest.trim()).ok()?;
            if let RData::CNAME(target) = &mut data {
                target.0.set_fqdn(true);
            }
            return Some(Record::from_rdata(name(owner).ok()?, ttl, data));
        }
    }
}

#[derive(Debug, Clone)]
pub(super) struct Template {
    zones: Zones,
    kind: RecordType,
    patterns: Vec<Regex>,
    code: ResponseCode,
    answers: Vec<RecordTemplate>,
    authorities: Vec<RecordTemplate>,
    additionals: Vec<RecordTemplate>,
    fallthrough: Zones,
}

impl Template {
    pub(crate) fn parse(directive: &Directive, server: &Zones) -> Result<Self, String> {
        let words = directive.words();
        let [_, "IN" | "ANY", kind, zones @ ..] = words.as_slice() else {
            return Err("it needs the class IN or ANY, and a type".to_owned());
        };
        let parsed = kind.to_ascii_uppercase().parse::<RecordType>();
        let kind = parsed.map_err(|_| format!("{kind:?} is not a record type"))?;
        let mut template = Self {
            zones: Zones::parse(zones, server)?,
            kind,
            patterns: Vec::new(),
            code: ResponseCode::NoError,
            answers: Vec::new(),
            authorities: Vec::new(),
            additionals: Vec::new(),
            fallthrough: Zones::default(),
        };
        let records = |texts: &[&str]| -> Result<Vec<_>, String> {
            texts.iter().map(|text| RecordTemplate::parse(text, kind)).collect()
        };
        for option in directive.options() {
            match option.words().as_slice() {
                ["match", patterns @ ..] => {
                    for pattern in patterns {
                        template.patterns.push(regex(pattern)?);
                    }
                }
                ["answer", texts @ ..] => template.answers.extend(records(texts)?),
                ["authority", texts @ ..] => template.authorities.extend(records(texts)?),
                ["additional", texts @ ..] => template.additionals.extend(records(texts)?),
                ["rcode", "NOERROR"] => template.code = ResponseCode::NoError,
                ["rcode", "NXDOMAIN"] => template.code = ResponseCode::NXDomain,
                ["rcode", "SERVFAIL"] => template.code = ResponseCode::ServFail,
                ["rcode", "REFUSED"] => template.code = ResponseCode::Refused,
                ["fallthrough", zones @ ..] => template.fallthrough = Zones::parse(zones, &Zones::everything())?,
                ["upstream" | "ederror", ..] => {}
                other => return Err(unsupported(other)),
            }
        }
        if template.patterns.is_empty() {
            template.patterns.push(regex(".*")?);
        }
        Ok(template)
    }

    /// Returns the response, or `None` to go on to the next template or plugin.
    pub(crate) fn reply(&self, name: &Name, kind: RecordType) -> Option<Reply> {
        let zone = self.zones.find(name)?;
        let kind = match (kind, self.kind) {
            (RecordType::ANY, kind) | (kind, RecordType::ANY) => kind,
            _ => (kind == self.kind).then_some(kind)?,
        };
        let (text, failure) = (normalised(&name.to_ascii()), || Reply::code(ResponseCode::ServFail));
        let Some(groups) = self.patterns.iter().find_map(|regex| regex.captures(text.as_bytes())) else {
            return (!self.fallthrough.has(name)).then(failure);
        };
        let fields = Fields {
            name: &text,
            zone,
            kind,
            groups: Some(groups),
        };
        Some(self.render(&fields).unwrap_or_else(failure))
    }

    fn render(&self, fields: &Fields<'_>) -> Option<Reply> {
        let all = |records: &[RecordTemplate]| -> Option<Vec<Record>> {
            records.iter().map(|record| record.render(fields)).collect()
        };
        Some(Reply {
            source: Source::Local,
            code: self.code,
            authoritative: true,
            answers: all(&self.answers)?,
            authorities: all(&self.authorities)?,
            additionals: all(&self.additionals)?,
        })
    }
}
