//! Limits on what objects may become: for one object, for a namespace and for the cluster.
//!
//! A translation charges a [`Meter`] before it copies or compiles anything, and stops once that is exceeded. The unit is
//! an estimate of the memory in the data plane, and is never less than the bytes that members receive.

use std::cell::Cell;
use std::collections::HashMap;
use std::sync::Arc;

use engenho_gateway_config::Pattern;
use serde::Serialize;

use super::report::Problem;

const MIB: usize = 1 << 20;
pub(crate) const OBJECT_BYTES_MAX: usize = 4 * MIB;
/// Work on the refused objects of a namespace, after which its other objects may do none.
const WASTED_BYTES_MAX: usize = 32 * MIB;
/// Least charge for a regular expression.
pub(crate) const REGEX_BYTES: usize = 8 * 1024;
/// Charge for one match in the index of one host.
pub(crate) const INDEX_BYTES: usize = 32;

/// The sizes of a [`Budget`].
#[derive(Clone, Copy)]
pub(crate) struct Limits {
    namespace: usize,
    /// Divided equally among the namespaces, so that none can use up another's part.
    reserved: usize,
    /// For what namespaces need beyond their part. The oldest objects get it.
    pool: usize,
}

/// For the objects that are served. Together with [`BLOCKED`] it fits into one message of the mesh.
pub(crate) const SERVED: Limits = Limits {
    namespace: 16 * MIB,
    reserved: 16 * MIB,
    pool: 24 * MIB,
};
/// For the rules that block the paths of refused objects.
pub(crate) const BLOCKED: Limits = Limits {
    namespace: 4 * MIB,
    reserved: 4 * MIB,
    pool: 6 * MIB,
};

/// Returns the charge for a part of the configuration: its JSON, and a header in memory for each item.
pub(crate) fn weight(value: &impl Serialize) -> usize {
    struct Counter(usize);
    impl std::io::Write for Counter {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0 += bytes.len() + if bytes == b"," { size_of::<String>() } else { 0 };
            Ok(bytes.len())
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }
    let mut counter = Counter(0);
    serde_json::to_writer(&mut counter, value).map_or(usize::MAX / 2, |()| counter.0)
}

/// Returns the charge for a host name, which stands in several lists and indexes.
pub(crate) fn host_bytes(host: &str) -> usize {
    192 + 8 * host.len()
}

/// The charges of one translation.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Cost {
    pub bytes: usize,
    /// The part of `bytes` that took more time than the object's own size accounts for.
    work: usize,
    /// True if it needed such work, and its namespace may do no more.
    is_starved: bool,
}

/// Counts the charges of one translation.
pub(crate) struct Meter {
    allowance: usize,
    may_work: bool,
    cost: Cell<Cost>,
}

impl Meter {
    pub(crate) fn cost(&self) -> Cost {
        self.cost.get()
    }

    pub(crate) fn is_exceeded(&self) -> bool {
        self.cost().bytes > self.allowance || self.cost().is_starved
    }

    /// Adds a charge, and returns whether the translation may go on.
    pub(crate) fn charge(&self, bytes: usize) -> bool {
        let bytes = self.cost().bytes.saturating_add(bytes);
        self.cost.set(Cost { bytes, ..self.cost() });
        !self.is_exceeded()
    }

    /// Adds a charge for work that counts against the namespace even if the object is refused. Returns whether it may be
    /// done.
    pub(crate) fn work(&self, bytes: usize) -> bool {
        let mut cost = self.cost();
        cost.is_starved |= !self.may_work && bytes > 0;
        self.cost.set(cost);
        let is_allowed = self.charge(bytes);
        if is_allowed {
            self.cost.set(Cost {
                work: cost.work + bytes,
                ..self.cost()
            });
        }
        is_allowed
    }

    /// Checks and charges a regular expression. Each of the user's `parts` in it must also be valid alone.
    pub(crate) fn regex(&self, parts: &[&str], whole: String) -> Result<String, String> {
        if !self.work(REGEX_BYTES) {
            return Err("there are too many regular expressions".to_owned());
        }
        let compile = |source: &str| {
            Pattern::new(source).map_err(|fault| {
                self.work(Pattern::FAILURE_BYTES / 4);
                format!("the regular expression {source:?} is invalid: {fault}")
            })
        };
        parts.iter().try_for_each(|part| compile(part).map(drop))?;
        self.work((compile(&whole)?.bytes() / 2).saturating_sub(REGEX_BYTES));
        Ok(whole)
    }
}

#[derive(Clone, Copy, Default)]
struct Usage {
    bytes: usize,
    wasted: usize,
}

/// The charges of all namespaces in one plan.
#[derive(Clone, Default)]
pub(crate) struct Budget {
    namespace_max: usize,
    /// Each namespace's part of [`Limits::reserved`].
    part: usize,
    pool_left: usize,
    used: HashMap<Arc<str>, Usage>,
}

impl Budget {
    /// `parts` is at least the number of namespaces with objects.
    pub(crate) fn new(limits: Limits, parts: usize) -> Self {
        Self {
            namespace_max: limits.namespace,
            part: limits.reserved / parts.max(1),
            pool_left: limits.pool,
            used: HashMap::new(),
        }
    }

    fn usage(&self, namespace: &str) -> Usage {
        self.used.get(namespace).copied().unwrap_or_default()
    }

    fn left(&self, namespace: &str) -> usize {
        let used = self.usage(namespace).bytes;
        (self.namespace_max - used).min(self.part.saturating_sub(used) + self.pool_left)
    }

    fn may_work(&self, namespace: &str) -> bool {
        self.usage(namespace).wasted < WASTED_BYTES_MAX
    }

    /// Returns the meter for the next object of a namespace.
    pub(crate) fn meter(&self, namespace: &str) -> Meter {
        Meter {
            allowance: self.left(namespace).min(OBJECT_BYTES_MAX),
            may_work: self.may_work(namespace),
            cost: Cell::default(),
        }
    }

    /// Returns whether a translation that was refused at this cost could get further now. `shared` is the charge for
    /// backends and certificates that the namespace has not paid yet.
    pub(crate) fn has_room(&self, namespace: &str, cost: Cost, shared: usize) -> bool {
        cost.bytes <= OBJECT_BYTES_MAX
            && cost.bytes.saturating_add(shared) <= self.left(namespace)
            && (!cost.is_starved || self.may_work(namespace))
    }

    /// Charges an object to its namespace.
    ///
    /// # Errors
    /// Names the limit that it exceeds. Only its work is charged then.
    pub(crate) fn admit(&mut self, namespace: &Arc<str>, cost: Cost, shared: usize) -> Result<(), Problem> {
        let (total, used) = (cost.bytes.saturating_add(shared), self.usage(namespace).bytes);
        if !cost.is_starved && self.has_room(namespace, cost, shared) {
            self.pool_left -= total.saturating_sub(self.part.saturating_sub(used));
            self.used.entry(Arc::clone(namespace)).or_default().bytes += total;
            return Ok(());
        }
        self.waste(namespace, cost);
        let message = if cost.bytes > OBJECT_BYTES_MAX {
            format!(
                "its routing configuration is larger than {} MiB: split it, or shorten what applies to each path",
                OBJECT_BYTES_MAX / MIB
            )
        } else if cost.is_starved {
            "too many older objects of this namespace exceed a limit: correct or delete those".to_owned()
        } else if used.saturating_add(total) > self.namespace_max {
            format!(
                "the routing configuration of this namespace would be larger than {} MiB: remove routes, or use another namespace",
                self.namespace_max / MIB
            )
        } else {
            "the routing configuration of the cluster is full, and this namespace has used its part: remove routes"
                .to_owned()
        };
        Err(Problem::new("TooLarge", message))
    }

    /// Charges the work on a refused object.
    pub(crate) fn waste(&mut self, namespace: &Arc<str>, cost: Cost) {
        self.used.entry(Arc::clone(namespace)).or_default().wasted += cost.work;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn totals_hold_and_no_namespace_loses_its_part(
            objects in prop::collection::vec((0..7_usize, 0..5 * MIB), 0..80),
        ) {
            let (mut budget, mut used) = (Budget::new(SERVED, 8), [0; 7]);
            for (number, bytes) in objects {
                if budget.admit(&number.to_string().into(), Cost { bytes, ..Cost::default() }, 0).is_ok() {
                    prop_assert!(bytes <= OBJECT_BYTES_MAX);
                    used[number] += bytes;
                }
            }
            let part = Cost { bytes: 2 * MIB, ..Cost::default() };
            prop_assert!(budget.admit(&"last".into(), part, 0).is_ok());
            prop_assert!(used.iter().all(|used| *used <= 16 * MIB));
            prop_assert!(used.iter().sum::<usize>() + part.bytes <= 40 * MIB);
        }
    }
}
