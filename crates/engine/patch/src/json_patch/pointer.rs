//! JSON pointers (RFC 6901) as evanphx/json-patch v4 resolves them.

use serde_json::{Map, Value};

use crate::error::Obstacle;

/// The parent object or list of a pointer's target, with the last reference token.
pub(super) enum Slot<'a> {
    Member(&'a mut Map<String, Value>, String),
    Item(&'a mut Vec<Value>, String),
}

impl<'a> Slot<'a> {
    /// Resolves all tokens but the last. Text before the first slash is ignored.
    pub(crate) fn find(mut parent: &'a mut Value, pointer: &str) -> Result<Self, Obstacle> {
        let (parents, last) = pointer.rsplit_once('/').ok_or(Obstacle::MissingPath)?;
        for token in parents.split('/').skip(1) {
            let child = match parent {
                Value::Object(object) => object.get_mut(&unescape(token)),
                Value::Array(list) => index(token, list.len()).ok().and_then(|at| list.get_mut(at)),
                _ => None,
            };
            parent = child.ok_or(Obstacle::MissingPath)?;
        }
        match parent {
            Value::Object(object) => Ok(Self::Member(object, unescape(last))),
            Value::Array(list) => Ok(Self::Item(list, last.to_owned())),
            _ => Err(Obstacle::MissingPath),
        }
    }

    /// Returns how many items an insertion or removal may have to shift.
    pub(crate) fn list_len(&self) -> usize {
        match self {
            Self::Member(..) => 0,
            Self::Item(list, _) => list.len(),
        }
    }

    /// Returns the value; a missing member is null.
    pub(crate) fn get(self) -> Result<&'a Value, Obstacle> {
        match self {
            Self::Member(object, name) => Ok(object.get(&name).unwrap_or(&Value::Null)),
            Self::Item(list, token) => Ok(&list[index(&token, list.len())?]),
        }
    }

    /// Replaces an existing item, or sets a member.
    pub(crate) fn set(self, value: Value) -> Result<(), Obstacle> {
        match self {
            Self::Member(object, name) => drop(object.insert(name, value)),
            Self::Item(list, token) => {
                let at = index(&token, list.len())?;
                list[at] = value;
            }
        }
        Ok(())
    }

    /// Inserts an item, or sets a member.
    pub(crate) fn add(self, value: Value) -> Result<(), Obstacle> {
        match self {
            Self::Member(object, name) => drop(object.insert(name, value)),
            Self::Item(list, token) if token == "-" => list.push(value),
            Self::Item(list, token) => list.insert(index(&token, list.len() + 1)?, value),
        }
        Ok(())
    }

    /// Removes an existing item or member.
    pub(crate) fn remove(self) -> Result<Value, Obstacle> {
        match self {
            Self::Member(object, name) => object.remove(&name).ok_or(Obstacle::MissingMember),
            Self::Item(list, token) => Ok(list.remove(index(&token, list.len())?)),
        }
    }
}

/// Parses an index below `len`; negative ones count from the end.
fn index(token: &str, len: usize) -> Result<usize, Obstacle> {
    let given: isize = token.parse().map_err(|_| Obstacle::InvalidIndex)?;
    let at = usize::try_from(given).ok().or_else(|| len.checked_add_signed(given));
    at.filter(|at| *at < len).ok_or(Obstacle::InvalidIndex)
}

fn unescape(token: &str) -> String {
    token.replace("~1", "/").replace("~0", "~")
}
