//! Consumable capacity (KEP-5075): the part of a device that one request consumes.

use engenho_apimachinery::quantity::Quantity;
use engenho_apimachinery::quantity::amounts::Amounts;
use k8s_openapi::api::resource::v1::{CapacityRequestPolicyRange, Device, DeviceCapacity};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Written;

fn parse(written: &Written) -> Option<Quantity> {
    Quantity::parse(&written.0).ok()
}

/// Returns the amount of each capacity that a request consumes, or `None` if the device cannot provide it on top of
/// `used`.
pub(crate) fn consumption(device: &Device, requests: &Amounts, used: &Amounts) -> Option<Amounts> {
    let mut consumed = Amounts::new();
    for (name, capacity) in device.capacity.iter().flatten() {
        let amount = rounded(capacity, requests.get(name).copied())?;
        let total = used.get(name).map_or(amount, |used| used.plus(amount));
        // A negative share would let other claims overcommit the device.
        if amount < Quantity::ZERO || total > parse(&capacity.value)? {
            return None;
        }
        consumed.insert(name.clone(), amount);
    }
    requests
        .keys()
        .all(|name| consumed.contains_key(name))
        .then_some(consumed)
}

/// Rounds a request up to the next amount that the `requestPolicy` allows. No request means the default, or all.
fn rounded(capacity: &DeviceCapacity, requested: Option<Quantity>) -> Option<Quantity> {
    let policy = capacity.request_policy.as_ref();
    let Some(requested) = requested else {
        return parse(
            policy
                .and_then(|policy| policy.default.as_ref())
                .unwrap_or(&capacity.value),
        );
    };
    if let Some(range) = policy.and_then(|policy| policy.valid_range.as_ref()) {
        return within(range, requested);
    }
    match policy.and_then(|policy| policy.valid_values.as_deref()) {
        None | Some([]) => Some(requested),
        Some(values) => values.iter().filter_map(parse).find(|value| requested <= *value),
    }
}

fn within(range: &CapacityRequestPolicyRange, requested: Quantity) -> Option<Quantity> {
    let min = parse(&range.min)?;
    let whole = |amount: Quantity| u64::try_from(amount.value()).ok();
    let amount = match &range.step {
        _ if requested < min => min,
        None => requested,
        Some(step) => {
            let above = whole(requested)?.checked_sub(whole(min)?)?;
            let above = above.checked_next_multiple_of(whole(parse(step)?)?)?;
            Quantity::from_bytes(whole(min)?.checked_add(above)?)
        }
    };
    range
        .max
        .as_ref()
        .and_then(parse)
        .is_none_or(|max| amount <= max)
        .then_some(amount)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn request_is_rounded_up_by_the_policy() {
        let range = json!({"default": "3", "validRange": {"min": "1", "step": "2", "max": "5"}});
        let values = json!({"default": "2", "validValues": ["2", "4"]});
        let (none, zero_step) = (json!({}), json!({"validRange": {"min": "1", "step": "0"}}));
        let table = [
            (&none, None, Some(8)),
            (&none, Some(7), Some(7)),
            (&range, None, Some(3)),
            (&range, Some(0), Some(1)),
            (&range, Some(4), Some(5)),
            (&range, Some(6), None),
            (&values, Some(3), Some(4)),
            (&values, Some(5), None),
            (&zero_step, Some(2), None),
        ];
        for (policy, requested, expected) in table {
            let capacity: DeviceCapacity =
                serde_json::from_value(json!({"value": "8", "requestPolicy": policy})).unwrap();
            let amount = rounded(&capacity, requested.map(Quantity::whole));
            assert_eq!(amount.map(Quantity::value), expected, "{policy} {requested:?}");
        }
    }
}
