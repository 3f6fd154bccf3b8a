//! Conversion between [`Managers`] and the JSON text of `metadata.managedFields`, without a `Value` in between.
//!
//! Both directions handle only regular entries: those with a manager and a usual time, which no decoding or defaulting
//! changes. The reader accepts only the layout that the writer has. Callers use a `Value` for everything else.

use super::element::PathElement;
use super::entries::{Entry, ManagerId, Managers, Operation};
use super::set::{Branch, FieldSet};
use crate::decode::DEPTH_MAX;
use crate::encode;
use crate::scalar::{Codec, parse_time};
use serde_json::Value;

fn is_regular(manager: &str, time: Option<&str>) -> bool {
    !manager.is_empty() && time.is_none_or(|time| Codec::Time.keeps(time))
}

impl Managers {
    /// Returns the JSON of [`Managers::encode`]; `None` if there is no entry, or one that is not regular.
    #[must_use]
    pub fn to_json(&self) -> Option<Vec<u8>> {
        let mut out = Vec::with_capacity(1024 * self.entries.len().min(4));
        out.push(b'[');
        for (id, entry) in self.sorted() {
            let time = self.times.get(id).map(String::as_str);
            if !is_regular(&id.manager, time) {
                return None;
            }
            out.extend_from_slice(br#"{"apiVersion":"#);
            encode::string(&mut out, &entry.api_version);
            out.extend_from_slice(br#","fieldsType":"FieldsV1","fieldsV1":"#);
            write_set(&mut out, &entry.set, false);
            for (name, text) in [
                (r#","manager":"#, id.manager.as_str()),
                (r#","operation":"#, id.operation.as_str()),
                (r#","subresource":"#, &id.subresource),
                (r#","time":"#, time.unwrap_or_default()),
            ] {
                if !text.is_empty() {
                    out.extend_from_slice(name.as_bytes());
                    encode::string(&mut out, text);
                }
            }
            out.extend_from_slice(b"},");
        }
        encode::close(&mut out, b']');
        (!self.entries.is_empty()).then_some(out)
    }

    /// Reads the result of [`Managers::to_json`]. Returns `None` for other text, which may still be valid.
    #[must_use]
    pub fn from_json(json: &[u8]) -> Option<Self> {
        let (mut reader, mut managers) = (Reader(str::from_utf8(json).ok()?), Self::default());
        reader.skip("[")?;
        loop {
            reader.entry(&mut managers)?;
            if reader.skip(",").is_none() {
                return (reader.0 == "]").then_some(managers);
            }
        }
    }
}

fn write_set(out: &mut Vec<u8>, set: &FieldSet, is_member: bool) {
    out.push(b'{');
    if is_member {
        out.extend_from_slice(br#"".":{},"#);
    }
    let write_below = |out: &mut Vec<u8>, branch: &Branch| {
        if branch.below.is_empty() {
            return out.extend_from_slice(b":{},");
        }
        out.push(b':');
        write_set(out, &branch.below, branch.is_member);
        out.push(b',');
    };
    // Keys are sorted as text. Only fields, which come first, have that order in the set.
    let mut others = Vec::new();
    for branch in &set.branches {
        match &branch.element {
            PathElement::Field(name) if !encode::needs_escapes(name) => {
                out.extend_from_slice(b"\"f:");
                out.extend_from_slice(name.as_bytes());
                out.push(b'"');
            }
            field @ PathElement::Field(_) => encode::string(out, &field.to_text()),
            other => {
                others.push((other.to_text(), branch));
                continue;
            }
        }
        write_below(out, branch);
    }
    others.sort_unstable_by(|left, right| left.0.cmp(&right.0));
    for (key, branch) in others {
        encode::string(out, &key);
        write_below(out, branch);
    }
    encode::close(out, b'}');
}

/// The unread text.
#[derive(Clone, Copy)]
struct Reader<'a>(&'a str);

impl<'a> Reader<'a> {
    #[inline(always)]
    fn skip(&mut self, expected: &str) -> Option<()> {
        self.0 = self.0.strip_prefix(expected)?;
        Some(())
    }

    /// Reads text without escapes between two delimiters. On failure, it reads nothing.
    #[inline(always)]
    fn between(&mut self, open: &str, close: &str) -> Option<&'a str> {
        let rest = self.0.strip_prefix(open)?;
        let (text, rest) = rest.split_at(rest.bytes().position(|byte| matches!(byte, ..b' ' | b'"' | b'\\'))?);
        self.0 = rest.strip_prefix(close)?;
        Some(text)
    }

    fn entry(&mut self, managers: &mut Managers) -> Option<()> {
        let api_version = self.between(r#"{"apiVersion":""#, r#"","fieldsType":"FieldsV1","fieldsV1":"#)?;
        let (set, _) = self.set(DEPTH_MAX)?;
        let manager = self.between(r#","manager":""#, "\"")?;
        let operation = match self.between(r#","operation":""#, "\"")? {
            "Apply" => Operation::Apply,
            "Update" => Operation::Update,
            _ => return None,
        };
        let subresource = self.between(r#","subresource":""#, "\"").unwrap_or_default();
        let time = self.between(r#","time":""#, "\"");
        self.skip("}")?;
        let id = ManagerId::new(manager, operation, api_version, subresource);
        if let Some(time) = time {
            parse_time(time)?;
            managers.times.insert(id.clone(), time.to_owned());
        }
        let entry = Entry {
            set,
            api_version: api_version.to_owned(),
        };
        let is_new = managers.entries.insert(id, entry).is_none();
        (is_new && !api_version.is_empty() && is_regular(manager, time)).then_some(())
    }

    /// Reads an object with at least one path element, and returns whether it has the key `.`.
    fn set(&mut self, depth_left: usize) -> Option<(FieldSet, bool)> {
        self.skip("{")?;
        let is_member = self.skip(r#"".":{},"#).is_some();
        let mut branches = Vec::new();
        loop {
            let element = self.element()?;
            self.skip(":")?;
            let (below, is_member) = match self.skip("{}") {
                Some(()) => (FieldSet::new(), true),
                None => self.set(depth_left.checked_sub(1)?)?,
            };
            branches.push(Branch {
                element,
                is_member,
                below,
            });
            if self.skip(",").is_none() {
                break;
            }
        }
        self.skip("}")?;
        let count = branches.len();
        let set = FieldSet::of_branches(branches, |earlier, later| *earlier = later);
        (set.branches.len() == count).then_some((set, is_member))
    }

    fn element(&mut self) -> Option<PathElement> {
        if let Some(name) = self.between("\"f:", "\"") {
            return Some(PathElement::field(name));
        }
        // Most lists have one key, which is a string.
        let mut ahead = *self;
        if let Some(name) = ahead.between(r#""k:{\""#, r#"\":"#)
            && let Some(text) = ahead.between(r#"\""#, r#"\"}""#)
        {
            *self = ahead;
            return Some(PathElement::Key(vec![(name.to_owned(), Value::from(text))]));
        }
        let mut strings = serde_json::Deserializer::from_str(self.0).into_iter::<String>();
        let text = strings.next()?.ok()?;
        self.0 = self.0.get(strings.byte_offset()..)?;
        PathElement::parse(&text).ok()?
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn managers() -> impl Strategy<Value = Managers> {
        let name = r#"[ab]{0,2}|[a"\\<é\n]{1,2}"#;
        let scalar = || prop_oneof![name.prop_map(Value::from), (8..12).prop_map(Value::from)];
        let element = prop_oneof![
            name.prop_map(PathElement::Field),
            prop::collection::btree_map(name, scalar(), 1..3).prop_map(|key| PathElement::Key(Vec::from_iter(key))),
            scalar().prop_map(PathElement::Value),
            (8..12_i64).prop_map(PathElement::Index),
        ];
        let paths = prop::collection::vec(prop::collection::vec(element, 1..4), 1..8);
        let time = prop::option::of("202[56]-01-01T00:00:00Z");
        let operation = prop::sample::select(&[Operation::Apply, Operation::Update][..]);
        prop::collection::vec(("[ab]", operation, "(status)?", time, paths), 1..4).prop_map(|entries| {
            let mut managers = Managers::default();
            for (manager, operation, subresource, time, paths) in entries {
                let (id, mut set) = (ManagerId::new(&manager, operation, "v1", &subresource), FieldSet::new());
                paths.iter().for_each(|path| set.insert(path));
                set.insert(&paths[0][..1]);
                managers.times.extend(time.map(|time| (id.clone(), time)));
                managers.entries.insert(
                    id,
                    Entry {
                        set,
                        api_version: "v1".into(),
                    },
                );
            }
            managers
        })
    }

    proptest! {
        #[test]
        fn text_equals_the_encoded_value_and_round_trips(managers in managers()) {
            let json = String::from_utf8(managers.to_json().unwrap()).unwrap();
            prop_assert_eq!(&json, &Value::from(managers.encode()).to_string());
            prop_assert_eq!(Managers::from_json(json.as_bytes()), Some(managers));
        }

        #[test]
        fn changed_text_is_refused_or_read_like_a_value(
            managers in managers(),
            edits in prop::collection::vec((any::<prop::sample::Index>(), r#"[ab09.,:{}"\\ ]?"#), 30),
        ) {
            for (at, text) in edits {
                let mut json = managers.to_json().unwrap();
                let at = at.index(json.len());
                json.splice(at..=at, text.bytes());
                if let Some(read) = Managers::from_json(&json) {
                    prop_assert_eq!(Ok(read), Managers::decode(&serde_json::from_slice::<Vec<Value>>(&json).unwrap()));
                }
            }
        }
    }
}
