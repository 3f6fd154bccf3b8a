//! `/configz`: the effective settings, as upstream's `KubeletConfiguration`.

use std::net::IpAddr;

use http::Response;
use serde_json::{Value, json};

use super::answer::{self, Body, Problem};
use crate::eviction::{Least, Signal};
use crate::shared::Shared;

pub(super) fn answer(shared: &Shared) -> Result<Response<Body>, Problem> {
    let (settings, tuning) = (shared.settings(), &shared.tuning);
    let dns: Vec<String> = settings.cluster_dns.iter().map(IpAddr::to_string).collect();
    let reserved: serde_json::Map<String, Value> = settings
        .reserved
        .iter()
        .map(|(name, amount)| (name.clone(), amount.to_string().into()))
        .collect();
    let eviction = &tuning.eviction;
    let named = |signal: &Signal, text: String| (signal.name(), text);
    let written = |least: Least| match least {
        Least::Amount(amount) => amount.to_string(),
        Least::Percent(percent) => format!("{percent}%"),
    };
    let hard = eviction
        .least
        .iter()
        .map(|(signal, least)| named(signal, written(*least)));
    let soft = || eviction.soft.iter();
    let patience = soft().map(|(signal, soft)| named(signal, format!("{}s", soft.patience_ms / 1000)));
    let soft = soft().map(|(signal, soft)| named(signal, written(soft.least)));
    let pods = settings.capacity.get("pods").map(|pods| pods.value());
    answer::json(&json!({"kubeletconfig": {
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
        "evictionSoftGracePeriod": Value::from_iter(patience),
        "evictionMaxPodGracePeriod": eviction.soft_grace_s_max,
        "shutdownGracePeriod": format!("{}s", tuning.shutdown.whole.as_secs()),
        "shutdownGracePeriodCriticalPods": format!("{}s", tuning.shutdown.for_critical.as_secs()),
        "evictionPressureTransitionPeriod": format!("{}s", eviction.transition_ms / 1000),
        "imageGCHighThresholdPercent": tuning.images.high_percent,
        "imageGCLowThresholdPercent": tuning.images.low_percent,
        "imageMinimumGCAge": format!("{}s", tuning.images.age_ms_min / 1000),
        "containerLogMaxSize": tuning.logs.bytes_max.to_string(),
        "containerLogMaxFiles": tuning.logs.files_max,
        "maxParallelImagePulls": tuning.parallel_pulls,
        "serializeImagePulls": tuning.parallel_pulls == 1,
    }}))
}
