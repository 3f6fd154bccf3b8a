//! Limits on the caixa objects of one namespace. The leader plans a namespace as a whole, so these bound its time and
//! memory.

use std::collections::BTreeMap;

use serde_json::Value;

use super::spec::Caixa;

/// The limits that admission enforces, in the order of [`Usage::amounts`].
const LIMITS: [(usize, &str); 6] = [
    (1_000, "caixa objects"),
    (4 << 20, "bytes in the specs of its caixa objects"),
    (100_000, "fields and list items in the specs of its caixa objects"),
    (10_000, "fields and list items in one spec"),
    (
        5_000,
        "dependencies, children, members, contracts and `:NAME` segments of endpoints",
    ),
    (100, "caixa objects with the same `nome`"),
];

/// The leader accepts this multiple of each limit, because concurrent writes are admitted independently.
const LEADER_FACTOR: usize = 2;

/// The size of a JSON value.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Size {
    /// Bytes of its keys and strings.
    pub bytes: usize,
    pub values: usize,
}

impl Size {
    pub(crate) fn of(value: &Value) -> Self {
        let mut size = Self::default();
        size.add(value);
        size
    }

    fn add(&mut self, value: &Value) {
        self.values += 1;
        match value {
            Value::String(text) => self.bytes += text.len(),
            Value::Array(items) => items.iter().for_each(|item| self.add(item)),
            Value::Object(fields) => fields.iter().for_each(|(key, field)| {
                self.bytes += key.len();
                self.add(field);
            }),
            _ => {}
        }
    }
}

/// The share of each limit that some objects take.
#[derive(Debug, Clone, Default)]
pub(crate) struct Usage {
    amounts: [usize; 6],
    namesakes: BTreeMap<String, usize>,
}

impl Usage {
    pub(crate) fn add(&mut self, caixa: &Caixa) {
        let (spec, contracts) = (&caixa.spec, &caixa.spec.application.contratos);
        let endpoints = contracts.iter().filter_map(|contract| contract.endpoint.as_deref());
        let segments: usize = endpoints.map(|endpoint| endpoint.matches("/:").count()).sum();
        let named = self.namesakes.entry(caixa.nome().to_owned()).or_default();
        *named += 1;
        let [objects, bytes, values, largest, references, namesakes] = &mut self.amounts;
        *objects += 1;
        *bytes += caixa.size.bytes;
        *values += caixa.size.values;
        *largest = caixa.size.values.max(*largest);
        *references += spec.deps.len() + spec.supervision.children.len() + spec.application.membros.len();
        *references += contracts.len() + segments;
        *namesakes = (*named).max(*namesakes);
    }

    /// Returns the reason to refuse a write that changes the usage from `before` to this. A namespace that is already
    /// over a limit may shrink.
    pub(crate) fn refusal(&self, before: &Self) -> Option<String> {
        let (_, (limit, what)) = (0..)
            .zip(LIMITS)
            .find(|&(at, (limit, _))| self.amounts[at] > limit.max(before.amounts[at]))?;
        Some(format!(
            "the namespace would have more than {limit} {what}; remove some, or use another namespace"
        ))
    }

    /// Returns the reason that the leader does not plan the namespace.
    pub(crate) fn excess(&self) -> Option<String> {
        let (_, (limit, what)) = self
            .amounts
            .into_iter()
            .zip(LIMITS)
            .find(|(amount, (limit, _))| *amount > LEADER_FACTOR * limit)?;
        Some(format!(
            "the namespace has far more than {limit} {what}, so its objects are not updated and its HTTP contracts are \
             closed; delete some caixa objects"
        ))
    }
}
