//! Device health as reported by one DRA plugin. No I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::v1alpha1::{DeviceHealth, HealthStatus};

/// Time for which a report is valid, unless the driver sets one.
const TIMEOUT_S: u64 = 30;
const TIMEOUT_S_MAX: u64 = 365 * 86_400;
/// Longest message that the API accepts.
const MESSAGE_BYTES_MAX: usize = 1024;
const DEVICES_MAX: usize = 16_384;

/// The health of a device, as in a container's status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Health {
    pub status: &'static str,
    pub message: Option<String>,
}

impl Health {
    pub(crate) const UNKNOWN: Self = Self {
        status: "Unknown",
        message: None,
    };
}

/// Health and its time of expiry, by pool and device name.
#[derive(Default)]
pub(super) struct HealthReports(BTreeMap<(String, String), (Health, Instant)>);

impl HealthReports {
    pub(crate) fn get(&self, pool: &str, device: &str) -> Option<Health> {
        self.0
            .get(&(pool.to_owned(), device.to_owned()))
            .map(|(health, _)| health.clone())
    }

    pub(crate) fn next_expiry(&self) -> Option<Instant> {
        self.0.values().map(|(_, expiry)| *expiry).min()
    }

    /// Drops all reports. Returns true if there were any.
    pub(crate) fn clear(&mut self) -> bool {
        !std::mem::take(&mut self.0).is_empty()
    }

    /// Drops the expired reports and adds new ones. Returns true if the health of any device changed.
    pub(crate) fn update(&mut self, devices: Vec<DeviceHealth>, now: Instant) -> bool {
        let before = self.0.len();
        self.0.retain(|_, (_, expiry)| *expiry > now);
        let mut is_changed = self.0.len() != before;
        for report in devices {
            let status = match report.health() {
                HealthStatus::Healthy => "Healthy",
                HealthStatus::Unhealthy => "Unhealthy",
                HealthStatus::Unknown => "Unknown",
            };
            let timeout_s = match report.health_check_timeout_seconds {
                seconds @ 1.. => seconds.unsigned_abs().min(TIMEOUT_S_MAX),
                _ => TIMEOUT_S,
            };
            let health = Health {
                status,
                message: truncate(report.message),
            };
            let device = report.device.unwrap_or_default();
            let key = (device.pool_name, device.device_name);
            let known = self.0.get(&key);
            if known.is_some() || self.0.len() < DEVICES_MAX {
                is_changed |= known.is_none_or(|(old, _)| *old != health);
                self.0.insert(key, (health, now + Duration::from_secs(timeout_s)));
            }
        }
        is_changed
    }
}

fn truncate(message: String) -> Option<String> {
    match message.len() {
        0 => None,
        1..=MESSAGE_BYTES_MAX => Some(message),
        _ => Some(format!(
            "{}...",
            &message[..message.floor_char_boundary(MESSAGE_BYTES_MAX - 3)]
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn health_report_expires_after_its_timeout() {
        for (health_check_timeout_seconds, valid_s) in [(0, 30), (-1, 30), (5, 5), (i64::MAX, TIMEOUT_S_MAX)] {
            let (mut reports, now) = (HealthReports::default(), Instant::now());
            let report = DeviceHealth {
                health: HealthStatus::Unhealthy.into(),
                health_check_timeout_seconds,
                ..DeviceHealth::default()
            };
            assert!(reports.update(vec![report.clone()], now));
            assert!(!reports.update(vec![report], now));
            assert!(!reports.update(Vec::new(), now + Duration::from_secs(valid_s - 1)));
            assert_eq!(reports.get("", "").unwrap().status, "Unhealthy");
            assert!(reports.update(Vec::new(), now + Duration::from_secs(valid_s)));
            assert_eq!(reports.get("", ""), None);
        }
    }

    #[test]
    fn long_health_message_is_truncated() {
        assert_eq!(truncate("a".repeat(1024)), Some("a".repeat(1024)));
        assert_eq!(truncate("a".repeat(1025)), Some("a".repeat(1021) + "..."));
        assert_eq!(truncate("é".repeat(513)), Some("é".repeat(510) + "..."));
    }
}
