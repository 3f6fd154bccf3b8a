//! The supported subset of upstream's `KubeletConfiguration`.

use std::collections::BTreeMap;
use std::time::Duration;

use engenho_apimachinery::quantity::Quantity;
use engenho_apimachinery::quantity::amounts::{self, Amounts};
use engenho_podspec::MemoryPolicy;
use serde::Deserialize;
use serde_json::Value;

use crate::eviction::{Signal, SoftThreshold, ThresholdValue, Thresholds};
use crate::images::verification::{PullVerification, check_pattern};
use crate::options::Tuning;
use crate::shutdown::ShutdownGrace;

const API_VERSION: &str = "kubelet.config.k8s.io/v1beta1";
const KIND: &str = "KubeletConfiguration";
/// Default of `maxPods`, as upstream.
const PODS_MAX: u32 = 110;
/// Minimum of `containerLogMaxFiles`. With fewer files, rotation would discard the log it has just rotated.
const LOG_FILES_MIN: usize = 2;

/// An invalid `KubeletConfiguration`.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The document has the wrong structure, or an unsupported field.
    #[error("{0}")]
    Shape(#[from] serde_json::Error),
    /// A field has an invalid value.
    #[error("{field}: {reason}")]
    Value {
        /// Path of the field.
        field: String,
        /// The rule that the value breaks.
        reason: String,
    },
}

/// The kubelet settings of one node.
#[derive(Debug, Clone, PartialEq)]
pub struct KubeletConfig {
    /// Settings for eviction, images, logs and shutdown.
    pub tuning: Tuning,
    /// Maximum number of pods (`maxPods`).
    pub pods_max: u32,
    /// Maximum number of processes and threads per pod (`podPidsLimit`); `None` for no limit.
    pub pod_pids_max: Option<i64>,
    /// Sum of `systemReserved` and `kubeReserved`.
    pub reserved: Amounts,
    /// If true, containers without a seccomp profile get `RuntimeDefault`.
    pub seccomp_default: bool,
    /// Unsafe sysctls that pods may set, as names or as patterns ending in `*`.
    pub allowed_sysctls: Vec<String>,
}

impl Default for KubeletConfig {
    fn default() -> Self {
        Self {
            tuning: Tuning::default(),
            pods_max: PODS_MAX,
            pod_pids_max: None,
            reserved: Amounts::new(),
            seccomp_default: false,
            allowed_sysctls: Vec::new(),
        }
    }
}

/// The file format.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct RawConfig {
    api_version: String,
    kind: String,
    max_pods: Option<u32>,
    pod_pids_limit: Option<i64>,
    system_reserved: Option<Value>,
    kube_reserved: Option<Value>,
    seccomp_default: Option<bool>,
    allowed_unsafe_sysctls: Option<Vec<String>>,
    eviction_hard: Option<BTreeMap<String, String>>,
    eviction_soft: Option<BTreeMap<String, String>>,
    eviction_soft_grace_period: Option<BTreeMap<String, kube::core::Duration>>,
    eviction_max_pod_grace_period: Option<u32>,
    shutdown_grace_period: Option<kube::core::Duration>,
    shutdown_grace_period_critical_pods: Option<kube::core::Duration>,
    eviction_pressure_transition_period: Option<kube::core::Duration>,
    #[serde(rename = "imageGCHighThresholdPercent")]
    images_high_percent: Option<u8>,
    #[serde(rename = "imageGCLowThresholdPercent")]
    images_low_percent: Option<u8>,
    #[serde(rename = "imageMinimumGCAge")]
    image_age_min: Option<kube::core::Duration>,
    #[serde(rename = "imageMaximumGCAge")]
    image_age_max: Option<kube::core::Duration>,
    image_pull_credentials_verification_policy: Option<String>,
    preloaded_images_verification_allowlist: Option<Vec<String>>,
    container_log_max_size: Option<Value>,
    container_log_max_files: Option<usize>,
    max_parallel_image_pulls: Option<usize>,
    serialize_image_pulls: Option<bool>,
    fail_swap_on: Option<bool>,
    memory_swap: Option<RawMemorySwap>,
    memory_throttling_factor: Option<f64>,
    memory_reservation_policy: Option<String>,
    shutdown_grace_period_by_pod_priority: Option<Vec<RawPriorityGrace>>,
    crash_loop_back_off: Option<RawCrashLoopBackOff>,
    #[serde(rename = "cpuCFSQuotaPeriod")]
    cpu_period: Option<kube::core::Duration>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct RawPriorityGrace {
    priority: i32,
    shutdown_grace_period_seconds: u32,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct RawCrashLoopBackOff {
    max_container_restart_period: Option<kube::core::Duration>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct RawMemorySwap {
    swap_behavior: Option<String>,
}

fn invalid(field: &str, reason: impl Into<String>) -> ConfigError {
    ConfigError::Value {
        field: field.to_owned(),
        reason: reason.into(),
    }
}

impl KubeletConfig {
    /// Parses a `KubeletConfiguration` of `kubelet.config.k8s.io/v1beta1`. Omitted fields keep their defaults. As
    /// upstream, `evictionHard` replaces all default thresholds.
    ///
    /// # Errors
    /// A field is unsupported or has an invalid value. The error names the field.
    pub fn read(value: Value) -> Result<Self, ConfigError> {
        let raw: RawConfig = serde_json::from_value(value)?;
        if raw.api_version != API_VERSION {
            return Err(invalid("apiVersion", format!("must be {API_VERSION}")));
        }
        if raw.kind != KIND {
            return Err(invalid("kind", format!("must be {KIND}")));
        }
        let mut config = Self::default();
        config.tuning.eviction = raw.eviction()?;
        config.tuning.pull_verification = raw.pull_verification()?;
        config.tuning.shutdown = raw.shutdown()?;
        config.tuning.shutdown_by_priority = raw.shutdown_by_priority()?;
        config.tuning.restart_delay_max = raw.restart_delay_max()?;
        config.tuning.cpu_period_us = raw.cpu_period_us()?;
        config.tuning.memory = raw.memory()?;
        config.tuning.parallel_pulls = raw.parallel_pulls()?.unwrap_or(config.tuning.parallel_pulls);
        if let Some(most) = raw.max_pods {
            config.pods_max = most;
        }
        config.tuning.shutdown_fails_pods = raw.shutdown_grace_period.is_some();
        config.pod_pids_max = raw.pod_pids_limit.filter(|most| *most > 0);
        for (field, reserved) in [
            ("systemReserved", raw.system_reserved),
            ("kubeReserved", raw.kube_reserved),
        ] {
            amounts::add(&mut config.reserved, &reserve(field, reserved)?);
        }
        config.seccomp_default = raw.seccomp_default.unwrap_or_default();
        config.allowed_sysctls = raw.allowed_unsafe_sysctls.unwrap_or_default();

        let Tuning { images, logs, .. } = &mut config.tuning;
        let percent = |field: &str, percent: Option<u8>, default: u64| match percent {
            Some(percent @ 0..=100) => Ok(percent.into()),
            Some(_) => Err(invalid(field, "must be between 0 and 100")),
            None => Ok(default),
        };
        images.high_percent = percent(
            "imageGCHighThresholdPercent",
            raw.images_high_percent,
            images.high_percent,
        )?;
        images.low_percent = percent("imageGCLowThresholdPercent", raw.images_low_percent, images.low_percent)?;
        if images.low_percent >= images.high_percent {
            return Err(invalid(
                "imageGCLowThresholdPercent",
                format!("must be less than imageGCHighThresholdPercent, {}", images.high_percent),
            ));
        }
        if let Some(age) = raw.image_age_min {
            images.age_ms_min = millis("imageMinimumGCAge", age)?;
        }
        if let Some(age) = raw.image_age_max {
            images.age_ms_max = match millis("imageMaximumGCAge", age)? {
                0 => None,
                age_ms if age_ms > images.age_ms_min => Some(age_ms),
                _ => return Err(invalid("imageMaximumGCAge", "must be greater than imageMinimumGCAge")),
            };
        }
        if let Some(size) = raw.container_log_max_size {
            let size = Quantity::read(&size).map_err(|error| invalid("containerLogMaxSize", error.to_string()))?;
            let bytes = u64::try_from(size.value()).ok().filter(|bytes| *bytes > 0);
            logs.bytes_max = bytes.ok_or_else(|| invalid("containerLogMaxSize", "must be positive"))?;
        }
        if let Some(files) = raw.container_log_max_files {
            if files < LOG_FILES_MIN {
                return Err(invalid("containerLogMaxFiles", "must be greater than 1"));
            }
            logs.files_max = files;
        }
        Ok(config)
    }
}

impl RawConfig {
    fn parallel_pulls(&self) -> Result<Option<usize>, ConfigError> {
        const FIELD: &str = "maxParallelImagePulls";
        match (self.serialize_image_pulls, self.max_parallel_image_pulls) {
            (_, Some(0)) => Err(invalid(FIELD, "must be positive")),
            (Some(true), Some(2..)) => Err(invalid(FIELD, "must be 1 unless serializeImagePulls is false")),
            (Some(true), _) => Ok(Some(1)),
            (_, pulls) => Ok(pulls),
        }
    }

    fn memory(&self) -> Result<MemoryPolicy, ConfigError> {
        if self.fail_swap_on == Some(true) {
            let reason = "must be false; without the swapBehavior LimitedSwap, containers get no swap";
            return Err(invalid("failSwapOn", reason));
        }
        let throttling_factor = self.memory_throttling_factor;
        if throttling_factor.is_some_and(|factor| factor <= 0.0 || factor > 1.0) {
            return Err(invalid(
                "memoryThrottlingFactor",
                "must be greater than 0 and at most 1",
            ));
        }
        let is_second = |field: &str, name: Option<&str>, [first, second]: [&str; 2]| match name.unwrap_or_default() {
            name if name == second => Ok(true),
            name if name == first || name.is_empty() => Ok(false),
            _ => Err(invalid(field, format!("must be {first} or {second}"))),
        };
        let behavior = self.memory_swap.as_ref().and_then(|swap| swap.swap_behavior.as_deref());
        let reservation = self.memory_reservation_policy.as_deref();
        Ok(MemoryPolicy {
            allows_swap: is_second("memorySwap.swapBehavior", behavior, ["NoSwap", "LimitedSwap"])?,
            throttling_factor,
            protects_requests: is_second("memoryReservationPolicy", reservation, ["None", "TieredReservation"])?,
        })
    }

    fn pull_verification(&self) -> Result<PullVerification, ConfigError> {
        const POLICY: &str = "imagePullCredentialsVerificationPolicy";
        const ALLOWLIST: &str = "preloadedImagesVerificationAllowlist";
        const NAMES: &str = "NeverVerify, NeverVerifyPreloadedImages, NeverVerifyAllowlistedImages, AlwaysVerify";
        let allowlist = self
            .preloaded_images_verification_allowlist
            .as_deref()
            .unwrap_or_default();
        let policy = match self.image_pull_credentials_verification_policy.as_deref() {
            None | Some("") => PullVerification::default(),
            Some(name) => PullVerification::from_name(name, allowlist)
                .ok_or_else(|| invalid(POLICY, format!("must be one of {NAMES}")))?,
        };
        if policy.allowlist() != allowlist {
            return Err(invalid(ALLOWLIST, "needs the policy NeverVerifyAllowlistedImages"));
        }
        for pattern in allowlist {
            check_pattern(pattern).map_err(|reason| invalid(ALLOWLIST, reason))?;
        }
        Ok(policy)
    }

    fn eviction(&self) -> Result<Thresholds, ConfigError> {
        let mut eviction = Thresholds::default();
        if let Some(value) = &self.eviction_hard {
            let read = value.iter().map(|(name, value)| threshold("evictionHard", name, value));
            eviction.hard = read.collect::<Result<_, _>>()?;
        }
        for (name, value) in self.eviction_soft.iter().flatten() {
            let (signal, value) = threshold("evictionSoft", name, value)?;
            let field = format!("evictionSoftGracePeriod.{name}");
            let grace_period = self.eviction_soft_grace_period.as_ref().and_then(|all| all.get(name));
            let grace_period = grace_period.ok_or_else(|| invalid(&field, "must be given for a soft threshold"))?;
            let grace_period_ms = millis(&field, *grace_period)?;
            eviction.soft.insert(signal, SoftThreshold { value, grace_period_ms });
        }
        eviction.soft_grace_s_max = self.eviction_max_pod_grace_period.unwrap_or_default();
        if let Some(period) = self.eviction_pressure_transition_period {
            eviction.transition_ms = millis("evictionPressureTransitionPeriod", period)?;
        }
        Ok(eviction)
    }

    fn restart_delay_max(&self) -> Result<Option<Duration>, ConfigError> {
        const FIELD: &str = "crashLoopBackOff.maxContainerRestartPeriod";
        let section = self.crash_loop_back_off.as_ref();
        let Some(period) = section.and_then(|section| section.max_container_restart_period) else {
            return Ok(None);
        };
        match millis(FIELD, period)? {
            period_ms @ 1_000..=300_000 => Ok(Some(Duration::from_millis(period_ms))),
            _ => Err(invalid(FIELD, "must be set between 1s and 300s")),
        }
    }

    fn cpu_period_us(&self) -> Result<Option<i64>, ConfigError> {
        let Some(period) = self.cpu_period else { return Ok(None) };
        match i64::try_from(Duration::from(period).as_micros()) {
            Ok(period_us @ 1_000..=1_000_000) if !period.is_negative() => Ok(Some(period_us)),
            _ => Err(invalid("cpuCFSQuotaPeriod", "must be between 1ms and 1sec, inclusive")),
        }
    }

    fn shutdown_by_priority(&self) -> Result<BTreeMap<i32, Duration>, ConfigError> {
        const FIELD: &str = "shutdownGracePeriodByPodPriority";
        let mut periods = BTreeMap::new();
        for group in self.shutdown_grace_period_by_pod_priority.iter().flatten() {
            let period = Duration::from_secs(group.shutdown_grace_period_seconds.into());
            if periods.insert(group.priority, period).is_some() {
                return Err(invalid(FIELD, format!("priority {} is listed twice", group.priority)));
            }
        }
        let others = [self.shutdown_grace_period, self.shutdown_grace_period_critical_pods];
        if !periods.is_empty()
            && others
                .into_iter()
                .flatten()
                .any(|period| !Duration::from(period).is_zero())
        {
            return Err(invalid(FIELD, "must not be set together with shutdownGracePeriod"));
        }
        Ok(periods)
    }

    fn shutdown(&self) -> Result<ShutdownGrace, ConfigError> {
        const CRITICAL: &str = "shutdownGracePeriodCriticalPods";
        let mut grace = ShutdownGrace::default();
        if let Some(total) = self.shutdown_grace_period {
            grace.total = Duration::from_millis(millis("shutdownGracePeriod", total)?);
            grace.for_critical = Duration::ZERO;
        }
        if let Some(period) = self.shutdown_grace_period_critical_pods {
            grace.for_critical = Duration::from_millis(millis(CRITICAL, period)?);
        }
        match grace.for_critical <= grace.total {
            true => Ok(grace),
            false => Err(invalid(CRITICAL, "must not be longer than shutdownGracePeriod")),
        }
    }
}

fn reserve(field: &str, amounts: Option<Value>) -> Result<Amounts, ConfigError> {
    let Some(amounts) = amounts else {
        return Ok(Amounts::new());
    };
    let Value::Object(amounts) = amounts else {
        return Err(invalid(field, "must be a map of resource names to quantities"));
    };
    let read = |(name, amount): (String, Value)| {
        let field = format!("{field}.{name}");
        if !matches!(name.as_str(), "cpu" | "memory" | "ephemeral-storage" | "pid") {
            return Err(invalid(&field, "must be one of cpu, memory, ephemeral-storage, pid"));
        }
        match Quantity::read(&amount) {
            Ok(amount) if amount >= Quantity::ZERO => Ok((name, amount)),
            Ok(_) => Err(invalid(&field, "must not be negative")),
            Err(error) => Err(invalid(&field, error.to_string())),
        }
    };
    amounts.into_iter().map(read).collect()
}

fn threshold(field: &str, signal: &str, value: &str) -> Result<(Signal, ThresholdValue), ConfigError> {
    let field = format!("{field}.{signal}");
    let Some(signal) = Signal::ALL.into_iter().find(|known| known.name() == signal) else {
        let known = Signal::ALL.map(Signal::name).join(", ");
        return Err(invalid(&field, format!("must be one of {known}")));
    };
    let value = match value.strip_suffix('%') {
        Some(percent) => {
            let percent = percent.parse().ok().filter(|percent| *percent <= 100);
            ThresholdValue::Percent(
                percent.ok_or_else(|| invalid(&field, "must be a whole percentage between 0% and 100%"))?,
            )
        }
        None => {
            let amount = Quantity::parse(value).map_err(|error| invalid(&field, error.to_string()))?;
            let amount = u64::try_from(amount.value()).map_err(|_| invalid(&field, "must not be negative"))?;
            ThresholdValue::Amount(amount)
        }
    };
    Ok((signal, value))
}

fn millis(field: &str, duration: kube::core::Duration) -> Result<u64, ConfigError> {
    if duration.is_negative() {
        return Err(invalid(field, "must not be negative"));
    }
    Ok(u64::try_from(Duration::from(duration).as_millis()).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use engenho_features::{Features, KubernetesVersion};
    use serde_json::json;

    use super::*;

    fn read(fields: Value) -> Result<KubeletConfig, String> {
        let mut value = json!({"apiVersion": API_VERSION, "kind": KIND});
        value
            .as_object_mut()
            .unwrap()
            .append(&mut fields.as_object().unwrap().clone());
        KubeletConfig::read(value).map_err(|error| error.to_string())
    }

    #[test]
    fn configured_fields_override_defaults() {
        assert_eq!(read(json!({})), Ok(KubeletConfig::default()));
        let config = read(json!({
            "maxPods": 250,
            "podPidsLimit": -1,
            "systemReserved": {"cpu": "500m", "memory": "1Gi"},
            "kubeReserved": {"memory": "1Gi"},
            "evictionHard": {"memory.available": "200Mi", "nodefs.available": "3%"},
            "evictionPressureTransitionPeriod": "1m30s",
            "evictionSoft": {"memory.available": "10%"},
            "evictionSoftGracePeriod": {"memory.available": "1m"},
            "evictionMaxPodGracePeriod": 20,
            "shutdownGracePeriod": "1m",
            "imageMinimumGCAge": "0s",
            "containerLogMaxSize": "1Mi",
            "containerLogMaxFiles": 3,
        }))
        .unwrap();
        assert_eq!((config.pods_max, config.pod_pids_max), (250, None));
        assert_eq!(config.reserved["cpu"].milli_value(), 500);
        assert_eq!(config.reserved["memory"].value(), 2 << 30);
        let tuning = config.tuning;
        assert!(tuning.shutdown_fails_pods);
        assert_eq!(
            tuning.eviction.hard,
            BTreeMap::from([
                (Signal::MemoryAvailable, ThresholdValue::Amount(200 << 20)),
                (Signal::NodefsAvailable, ThresholdValue::Percent(3)),
            ])
        );
        assert_eq!((tuning.eviction.transition_ms, tuning.images.age_ms_min), (90_000, 0));
        let soft = tuning.eviction.soft[&Signal::MemoryAvailable];
        assert_eq!(
            (soft.value, soft.grace_period_ms),
            (ThresholdValue::Percent(10), 60_000)
        );
        assert_eq!(
            (tuning.eviction.soft_grace_s_max, tuning.shutdown.total.as_secs()),
            (20, 60)
        );
        assert_eq!((tuning.logs.bytes_max, tuning.logs.files_max), (1 << 20, 3));
    }

    #[test]
    fn serialized_pulls_run_one_at_a_time() {
        for (fields, expected) in [
            (json!({"serializeImagePulls": true}), 1),
            (json!({"serializeImagePulls": false}), 4),
            (json!({"serializeImagePulls": false, "maxParallelImagePulls": 9}), 9),
        ] {
            assert_eq!(read(fields).unwrap().tuning.parallel_pulls, expected);
        }
    }

    #[test]
    fn memory_qos_needs_its_gate_but_swap_does_not() {
        let fields = json!({"failSwapOn": false, "memorySwap": {"swapBehavior": "LimitedSwap"},
            "memoryThrottlingFactor": 0.8, "memoryReservationPolicy": "TieredReservation"});
        let mut tuning = read(fields).unwrap().tuning;
        let features = Features::for_version(KubernetesVersion::V1_36);
        for is_on in [true, false] {
            tuning.drop_disabled(features.with(engenho_features::Feature::MemoryQoS, is_on));
            let expected = MemoryPolicy {
                allows_swap: true,
                throttling_factor: is_on.then_some(0.8),
                protects_requests: is_on,
            };
            assert_eq!(tuning.memory, expected);
        }
        assert_eq!(read(json!({"memorySwap": {}})), Ok(KubeletConfig::default()));
    }

    #[test]
    fn errors_name_the_field() {
        for (fields, expected) in [
            (json!({"failSwapOn": true}), "failSwapOn: must be false"),
            (json!({"memoryThrottlingFactor": 0}), "memoryThrottlingFactor: must be"),
            (
                json!({"memorySwap": {"swapBehavior": "UnlimitedSwap"}}),
                "memorySwap.swapBehavior: must be NoSwap or LimitedSwap",
            ),
            (
                json!({"serializeImagePulls": true, "maxParallelImagePulls": 2}),
                "maxParallelImagePulls: must be 1",
            ),
            (json!({"kind": "Kubelet"}), "kind: must be KubeletConfiguration"),
            (json!({"cpuCFSQuotaPeriod": "2s"}), "cpuCFSQuotaPeriod: must be between"),
            (
                json!({"crashLoopBackOff": {"maxContainerRestartPeriod": "301s"}}),
                "crashLoopBackOff.maxContainerRestartPeriod: must be set between",
            ),
            (
                json!({"shutdownGracePeriod": "1m", "shutdownGracePeriodByPodPriority": [{"priority": 0}]}),
                "shutdownGracePeriodByPodPriority: must not be set together",
            ),
            (
                json!({"evictionHard": {"disk": "1"}}),
                "evictionHard.disk: must be one of memory",
            ),
            (
                json!({"evictionHard": {"nodefs.available": "5.5%"}}),
                "evictionHard.nodefs.available: must be a whole percentage",
            ),
            (
                json!({"kubeReserved": {"cpu": "-1"}}),
                "kubeReserved.cpu: must not be negative",
            ),
            (
                json!({"imageGCLowThresholdPercent": 90}),
                "imageGCLowThresholdPercent: must be less",
            ),
            (
                json!({"containerLogMaxFiles": 1}),
                "containerLogMaxFiles: must be greater than 1",
            ),
            (
                json!({"evictionSoft": {"pid.available": "5%"}}),
                "evictionSoftGracePeriod.pid.available: must be given",
            ),
            (
                json!({"shutdownGracePeriodCriticalPods": "1h"}),
                "shutdownGracePeriodCriticalPods: must not be longer",
            ),
            (
                json!({"cgroupDriver": "systemd"}),
                "unknown field `cgroupDriver`, expected one of",
            ),
        ] {
            let error = read(fields).unwrap_err();
            assert!(error.starts_with(expected), "{error}");
        }
    }

    #[test]
    fn gated_settings_apply_only_with_their_gate() {
        let config = read(json!({
            "cpuCFSQuotaPeriod": "10ms",
            "crashLoopBackOff": {"maxContainerRestartPeriod": "5s"},
            "shutdownGracePeriodByPodPriority": [{"priority": 7, "shutdownGracePeriodSeconds": 5}],
        }));
        let (mut tuning, period) = (config.unwrap().tuning, Duration::from_secs(5));
        tuning.drop_disabled(Features::for_version(KubernetesVersion::V1_36));
        assert_eq!(
            (tuning.cpu_period_us, tuning.restart_delay_max),
            (Some(10_000), Some(period))
        );
        tuning.drop_disabled(Features::V1_34);
        assert_eq!((tuning.cpu_period_us, tuning.restart_delay_max), (None, None));
        assert_eq!(tuning.shutdown_by_priority, BTreeMap::from([(7, period)]));
    }

    #[test]
    fn image_age_and_verification_policy_are_validated() {
        let config = read(json!({
            "imageMaximumGCAge": "1h",
            "imagePullCredentialsVerificationPolicy": "NeverVerifyAllowlistedImages",
            "preloadedImagesVerificationAllowlist": ["r.example/*"],
        }));
        let tuning = config.unwrap().tuning;
        assert_eq!(tuning.images.age_ms_max, Some(3_600_000));
        assert_eq!(tuning.pull_verification.allowlist(), ["r.example/*"]);
        for (field, value) in [
            ("imageMaximumGCAge", json!("2m")),
            ("imagePullCredentialsVerificationPolicy", json!("Sometimes")),
            ("preloadedImagesVerificationAllowlist", json!(["r.example/*"])),
        ] {
            assert!(read(json!({field: value})).unwrap_err().starts_with(field));
        }
    }
}
