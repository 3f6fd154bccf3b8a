//! Human-readable times, durations and sizes.

use jiff::Timestamp;

/// Formats milliseconds since the Unix epoch as RFC 3339 in UTC.
pub fn rfc3339(unix_ms: u64) -> String {
    i64::try_from(unix_ms)
        .ok()
        .and_then(|ms| Timestamp::from_millisecond(ms).ok())
        .map(|time| time.to_string())
        // Only a forged value is too large for a timestamp.
        .unwrap_or_else(|| format!("{unix_ms} ms after 1970"))
}

/// Formats a duration, such as `0.8 s`, `12 s`, `3 min` or `2 h`.
pub fn duration(ms: u64) -> String {
    match ms {
        0..10_000 => format!("{}.{} s", ms / 1_000, ms % 1_000 / 100),
        10_000..120_000 => format!("{} s", ms / 1_000),
        120_000..7_200_000 => format!("{} min", ms / 60_000),
        7_200_000..172_800_000 => format!("{} h", ms / 3_600_000),
        _ => format!("{} d", ms / 86_400_000),
    }
}

/// Formats a size, such as `412 B` or `402.7 KiB`.
pub fn bytes(bytes: u64) -> String {
    const UNITS: [&str; 4] = ["KiB", "MiB", "GiB", "TiB"];
    let mut unit = None;
    let mut tenths = bytes.saturating_mul(10);
    for name in UNITS {
        if tenths < 10_240 {
            break;
        }
        tenths /= 1_024;
        unit = Some(name);
    }
    match unit {
        None => format!("{bytes} B"),
        Some(unit) => format!("{}.{} {unit}", tenths / 10, tenths % 10),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_and_sizes_are_formatted() {
        assert_eq!(rfc3339(1_760_000_000_123), "2025-10-09T08:53:20.123Z");
        assert!(rfc3339(u64::MAX).contains("after 1970"));
        assert_eq!(
            [800, 12_345, 150_000, 7_200_000, 200_000_000].map(duration),
            ["0.8 s", "12 s", "2 min", "2 h", "2 d"]
        );
        assert_eq!(
            [0, 1_023, 1_024, 412_345, 5 << 30, u64::MAX].map(bytes),
            ["0 B", "1023 B", "1.0 KiB", "402.6 KiB", "5.0 GiB", "1677721.5 TiB"]
        );
    }
}
