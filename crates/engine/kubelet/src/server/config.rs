//! `/configz`: the effective settings, as upstream's `KubeletConfiguration`.

use std::net::IpAddr;

use engenho_features::Feature;
use engenho_podspec::NodeSettings;
use http::Response;
use serde_json::{Value, json};

use super::response::{self, Body, RequestError};
use crate::backoff::LONGEST_MS;
use crate::clock;
use crate::eviction::{Signal, ThresholdValue};
use crate::options::Tuning;

pub(super) fn handle(settings: &NodeSettings, tuning: &Tuning) -> Result<Response<Body>, RequestError> {
    let dns: Vec<String> = settings.cluster_dns.iter().map(IpAddr::to_string).collect();
    let reserved: serde_json::Map<String, Value> = settings
        .reserved
        .iter()
        .map(|(name, amount)| (name.clone(), amount.to_string().into()))
        .collect();
    let eviction = &tuning.eviction;
    let named = |signal: &Signal, text: String| (signal.name(), text);
    let written = |value: ThresholdValue| match value {
        ThresholdValue::Amount(amount) => amount.to_string(),
        ThresholdValue::Percent(percent) => format!("{percent}%"),
    };
    let hard = eviction
        .hard
        .iter()
        .map(|(signal, value)| named(signal, written(*value)));
    let soft = || eviction.soft.iter();
    let grace_period = soft().map(|(signal, soft)| named(signal, format!("{}s", soft.grace_period_ms / 1000)));
    let soft = soft().map(|(signal, soft)| named(signal, written(soft.value)));
    let pods = settings.capacity.get("pods").map(|pods| pods.value());
    let mut config = json!({
        "kind": "KubeletConfiguration",
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "clusterDomain": settings.cluster_domain,
        "clusterDNS": dns,
        "cgroupRoot": settings.cgroup_root,
        "cgroupDriver": settings.cgroup_driver.as_str_name().to_lowercase(),
        "podPidsLimit": settings.pod_pids_max.unwrap_or(-1),
        "podLogsDir": settings.log_root,
        "seccompDefault": settings.seccomp_default,
        "allowedUnsafeSysctls": settings.allowed_sysctls,
        "systemReserved": reserved,
        "maxPods": pods,
        "evictionHard": Value::from_iter(hard),
        "evictionSoft": Value::from_iter(soft),
        "evictionSoftGracePeriod": Value::from_iter(grace_period),
        "evictionMaxPodGracePeriod": eviction.soft_grace_s_max,
        "shutdownGracePeriod": format!("{}s", tuning.shutdown.total.as_secs()),
        "shutdownGracePeriodCriticalPods": format!("{}s", tuning.shutdown.for_critical.as_secs()),
        "evictionPressureTransitionPeriod": format!("{}s", eviction.transition_ms / 1000),
        "imageGCHighThresholdPercent": tuning.images.high_percent,
        "imageGCLowThresholdPercent": tuning.images.low_percent,
        "imageMinimumGCAge": format!("{}s", tuning.images.age_ms_min / 1000),
        "imageMaximumGCAge": format!("{}s", tuning.images.age_ms_max.unwrap_or(0) / 1000),
        "containerLogMaxSize": tuning.logs.bytes_max.to_string(),
        "containerLogMaxFiles": tuning.logs.files_max,
        "maxParallelImagePulls": tuning.parallel_pulls,
        "serializeImagePulls": tuning.parallel_pulls == 1,
        "failSwapOn": false,
        "memorySwap": {"swapBehavior": if settings.memory.allows_swap { "LimitedSwap" } else { "NoSwap" }},
        "memoryReservationPolicy": if settings.memory.protects_requests { "TieredReservation" } else { "None" },
    });
    if let Some(factor) = settings.memory.throttling_factor {
        config["memoryThrottlingFactor"] = json!(factor);
    }
    if settings.features.enabled(Feature::KubeletEnsureSecretPulledImages) {
        let policy = &tuning.pull_verification;
        config["imagePullCredentialsVerificationPolicy"] = json!(policy.name());
        if !policy.allowlist().is_empty() {
            config["preloadedImagesVerificationAllowlist"] = json!(policy.allowlist());
        }
    }
    if let Some(period_us) = settings.cpu_period_us {
        config["cpuCFSQuotaPeriod"] = json!(format!("{period_us}us"));
    }
    if settings.features.enabled(Feature::KubeletCrashLoopBackOffMax) {
        let delay_ms = tuning.restart_delay_max.map_or(LONGEST_MS, clock::millis);
        config["crashLoopBackOff"] = json!({"maxContainerRestartPeriod": format!("{delay_ms}ms")});
    }
    if !tuning.shutdown_by_priority.is_empty() {
        let groups = tuning.shutdown_by_priority.iter();
        config["shutdownGracePeriodByPodPriority"] = groups
            .map(|(priority, period)| json!({"priority": priority, "shutdownGracePeriodSeconds": period.as_secs()}))
            .collect();
        config["shutdownGracePeriod"] = json!("0s");
        config["shutdownGracePeriodCriticalPods"] = json!("0s");
    }
    response::json(&json!({"kubeletconfig": config}))
}
