//! Resolution of integer-or-percentage values such as `maxSurge` and `maxUnavailable`.

use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

/// Rounding direction of a percentage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Round {
    Up,
    Down,
}

/// Resolves a value against `total`. A missing or invalid value is 0.
pub(crate) fn of(amount: Option<&IntOrString>, total: i32, round: Round) -> i32 {
    match amount {
        Some(IntOrString::Int(count)) => (*count).max(0),
        Some(IntOrString::String(text)) => {
            let percent = text
                .strip_suffix('%')
                .and_then(|text| text.parse::<i64>().ok())
                .unwrap_or(0);
            let hundredfold = percent.max(0).saturating_mul(i64::from(total.max(0)));
            let count = match round {
                Round::Up => hundredfold.saturating_add(99) / 100,
                Round::Down => hundredfold / 100,
            };
            i32::try_from(count).unwrap_or(i32::MAX)
        }
        None => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentages_are_rounded() {
        let percent = |text: &str| Some(IntOrString::String(text.to_owned()));
        let table = [
            (Some(IntOrString::Int(3)), 10, Round::Up, 3),
            (percent("25%"), 10, Round::Up, 3),
            (percent("25%"), 10, Round::Down, 2),
            (percent("100%"), 7, Round::Down, 7),
            (percent("1%"), 0, Round::Up, 0),
            (percent("many"), 10, Round::Up, 0),
            (None, 10, Round::Up, 0),
        ];
        for (amount, total, round, expected) in table {
            assert_eq!(of(amount.as_ref(), total, round), expected, "{amount:?} of {total}");
        }
    }
}
