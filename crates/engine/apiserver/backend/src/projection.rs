//! Partial decoding of stored JSON: only the wanted fields become values, and the rest is skipped without validation.

use engenho_apimachinery::json_cursor::Cursor;
pub use engenho_apimachinery::json_cursor::locate;
use serde_json::{Map, Value};

/// A tree of field names. A node without children stands for the whole value, so the default keeps everything.
#[derive(Debug, Clone, Default)]
pub struct Projection(Vec<(String, Projection)>);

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
        let projected = (!self.0.is_empty()).then(|| self.read_item(&mut Cursor::new(json), true));
        // A path through a scalar fails.
        projected.flatten().map_or_else(|| serde_json::from_slice(json), Ok)
    }

    /// Decodes the wanted fields of one value. `is_last` is true if nothing after it is wanted.
    fn read(&self, cursor: &mut Cursor<'_>, is_last: bool) -> Option<Value> {
        if self.0.is_empty() {
            let range = cursor.value()?;
            return serde_json::from_slice(&cursor.json[range]).ok();
        }
        if !cursor.eat(b'[') {
            return self.read_item(cursor, is_last);
        }
        let mut items = Vec::new();
        while cursor.has_more(b']') {
            items.push(self.read_item(cursor, false)?);
        }
        Some(items.into())
    }

    /// Like [`Projection::read`], for an object or null.
    fn read_item(&self, cursor: &mut Cursor<'_>, is_last: bool) -> Option<Value> {
        if !cursor.eat(b'{') {
            let range = cursor.value()?;
            return (cursor.json[range] == *b"null").then_some(Value::Null);
        }
        let mut members = Map::new();
        while !(is_last && members.len() == self.0.len()) && cursor.has_more(b'}') {
            let name = cursor.name()?;
            match self.0.iter().find(|(wanted, _)| wanted.as_bytes() == name) {
                Some((name, wanted)) => {
                    let value = wanted.read(cursor, is_last && members.len() + 1 == self.0.len())?;
                    members.insert(name.clone(), value).is_none().then_some(())?;
                }
                None => _ = cursor.value()?,
            }
        }
        Some(members.into())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    const TRICKY: &str = r#"[\[\]{}"\\,: aé\n]{0,40}"#;

    fn any_json() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![Just(Value::Null), any::<i32>().prop_map_into(), TRICKY.prop_map_into()];
        leaf.prop_recursive(4, 40, 4, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..4).prop_map(Value::Array),
                prop::collection::vec((TRICKY, inner), 0..4).prop_map(Value::from_iter),
            ]
        })
    }

    proptest! {
        #[test]
        fn skipping_agrees_with_the_parser(skipped in any_json(), wanted in any_json()) {
            let inner = json!({"a": skipped, "b": wanted, "c": skipped});
            let object = json!({"a": skipped, "list": [inner, inner], "z": inner});
            for json in [format!("{object}"), format!("{object:#}")] {
                let range = locate(json.as_bytes(), &["z", "b"]).unwrap();
                prop_assert_eq!(&serde_json::from_str::<Value>(&json[range]).unwrap(), &wanted);
                let (decoded, kept) = (Projection::of(["list.b", "z.b"]).decode(json.as_bytes()), json!({"b": wanted}));
                prop_assert_eq!(decoded.unwrap(), json!({"list": [kept, kept], "z": kept}));
            }
        }

        #[test]
        fn malformed_text_causes_no_panic(rest in TRICKY) {
            let json = format!(r#"{{"a":{rest}"#).into_bytes();
            let _ = Projection::of(["a.a", "b"]).decode(&json);
            prop_assert!(locate(&json, &["a"]).is_none_or(|range| json.get(range).is_some()));
        }
    }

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
