//! Partial decoding of JSON: only the wanted fields become values, and the rest is skipped without allocation.

use std::cell::Cell;
use std::fmt;
use std::ops::Range;

use serde::Deserialize;
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;
use serde_json::{Map, Value};

/// A tree of field names. A node without children stands for the whole value, so the default keeps everything.
#[derive(Debug, Clone, Default)]
pub(crate) struct Projection(Vec<(String, Projection)>);

impl Projection {
    /// Returns the projection onto these dotted paths. A path through a list applies to each of its items.
    pub fn of<'a>(paths: impl IntoIterator<Item = &'a str>) -> Self {
        let mut root = Self::default();
        paths.into_iter().for_each(|path| root.add(path));
        root
    }

    fn add(&mut self, path: &str) {
        let (name, rest) = path.split_once('.').unwrap_or((path, ""));
        match self.0.iter_mut().find(|(known, _)| known == name) {
            Some((_, child)) if child.0.is_empty() || rest.is_empty() => child.0.clear(),
            Some((_, child)) => child.add(rest),
            None => self
                .0
                .push((name.to_owned(), Self::of(Some(rest).filter(|rest| !rest.is_empty())))),
        }
    }

    /// Decodes at least the wanted fields. The text after the last of them is not read.
    pub fn decode(&self, json: &[u8]) -> serde_json::Result<Value> {
        let (mut value, is_complete) = (Value::Null, Cell::new(false));
        let reader = Reader {
            wanted: self,
            into: &mut value,
            is_complete: Some(&is_complete),
        };
        match reader.deserialize(&mut serde_json::Deserializer::from_slice(json)) {
            // A path through a scalar fails.
            Err(_) if !is_complete.get() => serde_json::from_slice(json),
            _ => Ok(value),
        }
    }
}

/// Returns the error that ends decoding early. serde has no other way to do that.
fn stop<E: Error>() -> E {
    E::custom("")
}

/// Decodes the wanted fields of one value.
struct Reader<'a> {
    wanted: &'a Projection,
    into: &'a mut Value,
    /// `Some` if nothing after this value is wanted. It is set before decoding ends early.
    is_complete: Option<&'a Cell<bool>>,
}

impl<'de> DeserializeSeed<'de> for Reader<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<(), D::Error> {
        match self.wanted.0.is_empty() {
            true => Value::deserialize(json).map(|value| *self.into = value),
            false => json.deserialize_any(self),
        }
    }
}

impl<'de> Visitor<'de> for Reader<'_> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object or a list")
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        let next = || {
            let mut item = Value::Null;
            let read = items.next_element_seed(Reader {
                wanted: self.wanted,
                into: &mut item,
                is_complete: None,
            });
            read.transpose().map(|read| read.map(|()| item))
        };
        *self.into = std::iter::from_fn(next).collect::<Result<_, _>>()?;
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<(), A::Error> {
        *self.into = Value::Object(Map::new());
        let mut missing = self.wanted.0.len();
        while let Some(name) = members.next_key::<&str>()? {
            let Some((_, wanted)) = self.wanted.0.iter().find(|(wanted, _)| wanted == name) else {
                members.next_value::<IgnoredAny>()?;
                continue;
            };
            missing = missing.saturating_sub(1);
            let is_complete = self.is_complete.filter(|_| missing == 0);
            members.next_value_seed(Reader {
                wanted,
                into: &mut self.into[name],
                is_complete,
            })?;
            if let Some(is_complete) = is_complete {
                is_complete.set(true);
                return Err(stop());
            }
        }
        Ok(())
    }
}

/// Returns the position of the value at a path of field names. The text after it is not read.
pub(crate) fn locate(json: &[u8], path: &[&str]) -> Option<Range<usize>> {
    let mut found = None;
    let locator = Locator {
        path,
        found: &mut found,
    };
    // A search that succeeds also ends with an error.
    let _ = locator.deserialize(&mut serde_json::Deserializer::from_slice(json));
    let text = found?.get();
    let begin = text.as_ptr().addr() - json.as_ptr().addr();
    Some(begin..begin + text.len())
}

struct Locator<'a, 'de> {
    path: &'a [&'a str],
    found: &'a mut Option<&'de RawValue>,
}

impl<'de> DeserializeSeed<'de> for Locator<'_, 'de> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<(), D::Error> {
        match self.path.is_empty() {
            true => <&RawValue>::deserialize(json).map(|text| *self.found = Some(text)),
            false => json.deserialize_map(self),
        }
    }
}

impl<'de> Visitor<'de> for Locator<'_, 'de> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<(), A::Error> {
        while let Some(name) = members.next_key::<&str>()? {
            if let [first, path @ ..] = self.path
                && *first == name
            {
                members.next_value_seed(Locator {
                    path,
                    found: self.found,
                })?;
                return Err(stop());
            }
            members.next_value::<IgnoredAny>()?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_wanted_paths_are_decoded() {
        let object =
            json!({"a": {"b": {"c": 1, "d": 2}, "e": 3}, "list": [{"x": 1, "y": 2}, {}], "null": null, "s": "t"});
        let decode = |paths: &[&str]| {
            let projection = Projection::of(paths.iter().copied());
            projection.decode(object.to_string().as_bytes()).unwrap()
        };
        assert_eq!(
            decode(&["a.b.c", "list.x", "null.x", "absent"]),
            json!({"a": {"b": {"c": 1}}, "list": [{"x": 1}, {}], "null": null})
        );
        for paths in [["a.b", "a.b.c"], ["a.b.c", "a.b"]] {
            assert_eq!(decode(&paths), json!({"a": {"b": {"c": 1, "d": 2}}}));
        }
        assert_eq!(decode(&["s.x"]), object);
        assert_eq!(decode(&[]), object);
        assert!(Projection::of(["a"]).decode(b"{\"b\":").is_err());
    }

    #[test]
    fn decoding_ends_after_the_last_wanted_field() {
        let cut = br#"{"a":{"b":1,"c":2},"list":[{"x":1},{"x":2}],"d":{"e":3,"f"#;
        let decode = |paths: &[&str]| Projection::of(paths.iter().copied()).decode(cut).ok();
        assert_eq!(decode(&["a.b", "d.e"]), Some(json!({"a": {"b": 1}, "d": {"e": 3}})));
        assert_eq!(decode(&["list.x"]), Some(json!({"list": [{"x": 1}, {"x": 2}]})));
        assert_eq!(decode(&["a.absent"]), Some(json!({"a": {}})));
        assert_eq!(decode(&["a.b", "absent"]), None);
    }

    #[test]
    fn values_are_located_by_their_whole_path() {
        let json = r#"{"b":0,"a":{"c":{"b":1},"b": [2],"d"#;
        let text = |path: &[&str]| locate(json.as_bytes(), path).map(|range| &json[range]);
        assert_eq!(text(&["a", "b"]), Some("[2]"));
        assert_eq!(text(&["a", "c", "b"]), Some("1"));
        assert_eq!([text(&["b", "b"]), text(&["a", "c", "x"]), text(&["a"])], [None; 3]);
    }
}
