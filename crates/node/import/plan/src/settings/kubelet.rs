//! The fields of a KubeletConfiguration, their defaults and their flags.

use engenho_apimachinery::json::is_empty;
use serde_json::Value;

use super::plain;
use crate::object::is_in;

/// The fields that `--kubelet-config` accepts, and the [list](is_in) of their values in a kubelet that nobody has tuned.
#[rustfmt::skip]
const SUPPORTED: &[(&str, &str)] = &[
    ("maxPods", "110"),
    ("podPidsLimit", "-1"),
    ("seccompDefault", "false"),
    ("allowedUnsafeSysctls", ""),
    ("systemReserved", ""),
    ("kubeReserved", ""),
    ("evictionHard", r#"{"imagefs.available":"5%","nodefs.available":"5%"}
        {"imagefs.available":"15%","memory.available":"100Mi","nodefs.available":"10%","nodefs.inodesFree":"5%"}
        {"imagefs.available":"15%","imagefs.inodesFree":"5%","memory.available":"100Mi","nodefs.available":"10%","nodefs.inodesFree":"5%"}"#),
    ("evictionSoft", ""),
    ("evictionSoftGracePeriod", ""),
    ("evictionMaxPodGracePeriod", "0"),
    ("evictionPressureTransitionPeriod", "5m0s"),
    ("shutdownGracePeriod", ""),
    ("shutdownGracePeriodCriticalPods", ""),
    ("shutdownGracePeriodByPodPriority", ""),
    ("imageGCHighThresholdPercent", "85"),
    ("imageGCLowThresholdPercent", "80"),
    ("imageMinimumGCAge", "2m0s"),
    ("imageMaximumGCAge", ""),
    // Upstream's default, and k3s's.
    ("serializeImagePulls", "true false"),
    ("maxParallelImagePulls", "1"),
    ("containerLogMaxSize", "10Mi"),
    ("containerLogMaxFiles", "5"),
    ("crashLoopBackOff", r#"{"maxContainerRestartPeriod":"5m0s"}"#),
    ("cpuCFSQuotaPeriod", "100ms"),
    ("imagePullCredentialsVerificationPolicy", "NeverVerifyPreloadedImages"),
    ("preloadedImagesVerificationAllowlist", ""),
    ("memorySwap", r#"{"swapBehavior":"NoSwap"}"#),
    ("memoryThrottlingFactor", "0.9"),
    ("memoryReservationPolicy", "None"),
];

/// Like [`SUPPORTED`], for the other fields that pods can notice.
#[rustfmt::skip]
const OTHERS: &[(&str, &str)] = &[
    ("featureGates", ""),
    ("clusterDNS", ""),
    ("resolvConf", ""),
    ("failSwapOn", "true false"),
    ("cpuCFSQuota", "true"),
    ("cpuManagerPolicy", "none"),
    ("memoryManagerPolicy", "None"),
    ("topologyManagerPolicy", "none"),
    ("reservedSystemCPUs", ""),
    ("qosReserved", ""),
    ("podsPerCore", "0"),
    ("evictionMinimumReclaim", r#"{"imagefs.available":"10%","nodefs.available":"10%"}"#),
    ("enforceNodeAllocatable", r#"["pods"]"#),
    ("localStorageCapacityIsolation", "true"),
    ("singleProcessOOMKill", "false"),
    ("userNamespaces", ""),
    ("readOnlyPort", "0"),
    ("enableSystemLogQuery", "false"),
    ("enableDebuggingHandlers", "true"),
    ("registryPullQPS", "5"),
    ("runtimeRequestTimeout", "2m0s"),
    ("syncFrequency", "1m0s"),
    ("podLogsDir", "/var/log/pods"),
    ("tracing", ""),
];

/// The flags whose name is not that of their field.
const RENAMED: [(&str, &str); 6] = [
    ("pod-max-pids", "podPidsLimit"),
    ("image-gc-high-threshold", "imageGCHighThresholdPercent"),
    ("image-gc-low-threshold", "imageGCLowThresholdPercent"),
    ("minimum-image-ttl-duration", "imageMinimumGCAge"),
    ("reserved-cpus", "reservedSystemCPUs"),
    ("registry-qps", "registryPullQPS"),
];
const MAPS: &str = "*Reserved evictionHard evictionSoft evictionSoftGracePeriod evictionMinimumReclaim";
const LISTS: &str = "allowedUnsafeSysctls clusterDNS enforceNodeAllocatable";

/// Returns whether a value is one that installers write for a field that they leave open.
pub(super) fn is_unset(value: &Value) -> bool {
    match value {
        Value::String(text) => text.is_empty() || text == "0s",
        Value::Bool(_) | Value::Number(_) => false,
        _ => is_empty(value),
    }
}

/// Returns whether a field of a running kubelet, which shows all its defaults, has another value.
pub(super) fn is_changed(field: &str, value: &Value) -> bool {
    let row = SUPPORTED.iter().chain(OTHERS).find(|(known, _)| *known == field);
    row.is_some_and(|(_, usual)| !is_in(usual, &plain(value)))
}

/// Returns the name of a field if `--kubelet-config` accepts it.
pub(super) fn supported(field: &str) -> Option<&'static str> {
    SUPPORTED.iter().map(|(known, _)| *known).find(|known| *known == field)
}

/// Returns the field that a flag sets, and its value.
pub(super) fn field_of(flag: &str, value: &str) -> Option<(&'static str, Value)> {
    let joined = flag.replace('-', "");
    let renamed = RENAMED.iter().find(|(own, _)| *own == flag).map(|(_, field)| *field);
    let mut known = SUPPORTED.iter().chain(OTHERS).map(|(field, _)| *field);
    let field = renamed.or_else(|| known.find(|field| field.eq_ignore_ascii_case(&joined)))?;
    let parts = value.split_terminator(',');
    let value = if is_in(MAPS, field) {
        let pairs = parts.filter_map(|part| part.split_once(['=', '<']));
        Value::Object(pairs.map(|(key, amount)| (key.to_owned(), amount.into())).collect())
    } else if is_in(LISTS, field) {
        parts.collect()
    } else {
        serde_json::from_str(value).unwrap_or_else(|_| value.into())
    };
    Some((field, value))
}
