//! Retention of receipts. Deleting one changes no block and no other receipt's proof.

use std::collections::{BTreeMap, BinaryHeap};

/// Maximum size of one receipt's `spec`, as JSON.
pub const RECEIPT_BYTES_MAX: usize = 128 << 10;

const COUNT_MAX: usize = 10_000;
const BYTES_MAX: u64 = 64 << 20;
/// Receipts may take the store quota divided by this.
const QUOTA_DIVISOR: u64 = 8;

/// A stored receipt.
#[derive(Debug, Clone, Copy)]
pub struct Stored<'a> {
    /// The namespace of its workload.
    pub namespace: &'a str,
    /// The revision at which it was created.
    pub revision: u64,
    pub bytes: u64,
}

/// Returns the positions of the receipts to delete, so that the rest is within the limits. Each is the oldest of the
/// namespace that has the most, so a namespace that adds many receipts displaces only its own.
pub fn surplus(receipts: &[Stored<'_>], store_quota: Option<u64>) -> Vec<usize> {
    let bytes_max = store_quota.map_or(BYTES_MAX, |quota| (quota / QUOTA_DIVISOR).min(BYTES_MAX));
    if receipts.len() <= COUNT_MAX && receipts.iter().map(|receipt| receipt.bytes).sum::<u64>() <= bytes_max {
        return Vec::new();
    }
    let mut namespaces = BTreeMap::<&str, Vec<usize>>::new();
    for (at, receipt) in receipts.iter().enumerate() {
        namespaces.entry(receipt.namespace).or_default().push(at);
    }
    let mut namespaces: Vec<_> = namespaces.into_values().collect();
    for newest_first in &mut namespaces {
        newest_first.sort_by_key(|at| std::cmp::Reverse(receipts[*at].revision));
    }
    let mut surplus = shed(&mut namespaces, bytes_max, |at| receipts[at].bytes);
    surplus.extend(shed(&mut namespaces, COUNT_MAX as u64, |_| 1));
    surplus
}

/// Removes the last receipts of the heaviest namespaces until the total weight is at most `limit`.
fn shed(namespaces: &mut [Vec<usize>], limit: u64, weight: impl Fn(usize) -> u64) -> Vec<usize> {
    let weights = namespaces
        .iter()
        .map(|all| all.iter().map(|at| weight(*at)).sum::<u64>());
    let mut heaviest: BinaryHeap<(u64, usize)> = weights.zip(0..).collect();
    let (mut total, mut removed) = (heaviest.iter().map(|(sum, _)| sum).sum::<u64>(), Vec::new());
    while total > limit
        && let Some((sum, namespace)) = heaviest.pop()
        && let Some(oldest) = namespaces[namespace].pop()
    {
        total -= weight(oldest);
        heaviest.push((sum - weight(oldest), namespace));
        removed.push(oldest);
    }
    removed
}
