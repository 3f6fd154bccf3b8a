//! Pod bandwidth limits from the `kubernetes.io/ingress-bandwidth` and `kubernetes.io/egress-bandwidth` annotations.

use std::collections::BTreeMap;

use engenho_apimachinery::quantity::Quantity;

use crate::error::Error;

/// Annotation that limits traffic to a pod.
const INGRESS: &str = "kubernetes.io/ingress-bandwidth";
/// Annotation that limits traffic from a pod.
const EGRESS: &str = "kubernetes.io/egress-bandwidth";
/// Range of valid rates, in bits per second. Same as upstream.
const RATE_BITS: std::ops::RangeInclusive<i64> = 1_000..=1_000_000_000_000_000;
/// Minimum burst, in bytes. The kernel coalesces packets up to this size before they reach the qdisc.
const BURST_BYTES_MIN: u64 = 64 * 1024;
/// Maximum queueing delay of a packet, in milliseconds.
const WAIT_MS: u64 = 50;

/// Bandwidth limits of a pod. `None` means unlimited.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Bandwidth {
    /// Limit on traffic to the pod.
    pub ingress: Option<Limit>,
    /// Limit on traffic from the pod.
    pub egress: Option<Limit>,
}

/// Parameters of a token bucket filter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Limit {
    /// Rate, in bytes per second.
    pub rate: u64,
    /// Bucket size, in bytes.
    pub burst: u32,
    /// Queue length, in bytes.
    pub queue: u32,
}

impl Limit {
    /// Creates a limit of `rate` bits per second. A `burst` (in bits) above one second of traffic is ignored: callers
    /// use such values to mean "unspecified", and it would defeat the limit.
    pub(crate) fn new(rate: u64, burst: Option<u64>) -> Self {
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
    /// Parses the limits in a pod's annotations.
    pub(crate) fn of_annotations(annotations: &BTreeMap<String, String>) -> Result<Self, Error> {
        let limit = |key: &'static str| match annotations.get(key) {
            Some(text) => match Quantity::parse(text).map(Quantity::value) {
                Ok(rate) if RATE_BITS.contains(&rate) => Ok(Some(Limit::new(rate.unsigned_abs(), None))),
                Ok(_) => Err(Error::invalid(key, text, "must be between 1k and 1P bits per second")),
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
    fn annotations_are_parsed_as_bits_per_second() {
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
    fn oversized_burst_is_ignored() {
        let any = Limit::new(8_000_000, Some(u64::from(u32::MAX)));
        assert_eq!(any, Limit::new(8_000_000, None));
        assert_eq!(Limit::new(8_000_000, Some(1_600_000)).burst, 200_000);
        assert!(Limit::new(1, None).rate > 0);
        assert_eq!(Limit::new(u64::MAX, None).queue, u32::MAX);
    }
}
