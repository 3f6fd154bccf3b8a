//! How much a pod may send and receive.

use std::collections::BTreeMap;

use engenho_apimachinery::quantity::Quantity;

use crate::error::Error;

/// What a pod may receive.
const INGRESS: &str = "kubernetes.io/ingress-bandwidth";
/// What it may send.
const EGRESS: &str = "kubernetes.io/egress-bandwidth";
/// Limits that the annotations may name, in bits per second, as upstream has them.
const RATE_BITS: std::ops::RangeInclusive<i64> = 1_000..=1_000_000_000_000_000;
/// The least that passes at once, in bytes: packets are joined to as much as this before they get to the limit.
const BURST_BYTES_MIN: u64 = 64 * 1024;
/// How long a packet may wait for its turn, in milliseconds.
const WAIT_MS: u64 = 50;

/// Limits of a pod, seen from the pod. None is no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Bandwidth {
    /// What it receives.
    pub ingress: Option<Limit>,
    /// What it sends.
    pub egress: Option<Limit>,
}

/// A token bucket in front of a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Limit {
    /// Bytes per second.
    pub rate: u64,
    /// Bytes that pass at once after a pause.
    pub burst: u32,
    /// Bytes that wait.
    pub queue: u32,
}

impl Limit {
    /// A limit of `rate` bits per second. A `burst`, in bits, of more than a second's worth is no wish but a way to say
    /// "any", and would undo the limit.
    pub fn new(rate: u64, burst: Option<u64>) -> Self {
        let rate = (rate / 8).max(1);
        let usual = (rate / 10).max(BURST_BYTES_MIN);
        let asked = burst.map(|bits| bits / 8).filter(|bytes| (1..=rate).contains(bytes));
        let burst = asked.unwrap_or(usual).max(BURST_BYTES_MIN);
        let queue = burst.saturating_add(rate.saturating_mul(WAIT_MS) / 1000);
        let narrow = |bytes: u64| u32::try_from(bytes).unwrap_or(u32::MAX);
        Self {
            rate,
            burst: narrow(burst),
            queue: narrow(queue),
        }
    }
}

impl Bandwidth {
    /// What a pod's annotations say.
    pub fn of_annotations(annotations: &BTreeMap<String, String>) -> Result<Self, Error> {
        let limit = |key: &'static str| match annotations.get(key) {
            Some(text) => match Quantity::parse(text).map(Quantity::value) {
                Ok(rate) if RATE_BITS.contains(&rate) => Ok(Some(Limit::new(rate.unsigned_abs(), None))),
                Ok(_) => Err(Error::invalid(key, text, "it has to be 1k to 1P bits per second")),
                Err(error) => Err(Error::invalid(key, text, error.to_string())),
            },
            None => Ok(None),
        };
        Ok(Self {
            ingress: limit(INGRESS)?,
            egress: limit(EGRESS)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(key: &str, value: &str) -> Result<Bandwidth, Error> {
        Bandwidth::of_annotations(&BTreeMap::from([(key.to_owned(), value.to_owned())]))
    }

    #[test]
    fn annotations_are_bits_per_second() {
        let both = read(INGRESS, "10M").unwrap();
        let limit = both.ingress.unwrap();
        assert_eq!((limit.rate, limit.burst), (1_250_000, 125_000));
        assert_eq!(both.egress, None);
        assert_eq!(read("other", "x").unwrap(), Bandwidth::default());
        for bad in ["999", "2P", "fast", "-1M"] {
            let error = read(EGRESS, bad).unwrap_err().to_string();
            assert!(error.contains(EGRESS) && error.contains(bad), "{error}");
        }
    }

    #[test]
    fn a_burst_never_undoes_the_limit() {
        let any = Limit::new(8_000_000, Some(u64::from(u32::MAX)));
        assert_eq!(any, Limit::new(8_000_000, None));
        assert_eq!(Limit::new(8_000_000, Some(1_600_000)).burst, 200_000);
        assert!(Limit::new(1, None).rate > 0);
        assert_eq!(Limit::new(u64::MAX, None).queue, u32::MAX);
    }
}
