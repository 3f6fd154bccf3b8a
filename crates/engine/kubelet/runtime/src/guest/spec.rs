//! The launcher's parameters for a guest program, from the pod's annotations and the container's resources.

use std::collections::BTreeMap;

use engenho_apimachinery::duration;
use engenho_apimachinery::guest::{FUEL, MAX_DEPTH, WALL_CLOCK};
use engenho_cri::v1;

const MESSAGE_PATH: &str = "io.kubernetes.container.terminationMessagePath";

/// Part of [`Launch`](crate::spec::Launch). [`Program`](super::Program) describes the limits.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct GuestLaunch {
    #[prost(string, tag = "1")]
    pub(crate) handler: String,
    /// Host path of the compiled program.
    #[prost(string, optional, tag = "2")]
    pub(crate) compiled: Option<String>,
    /// The container's `terminationMessagePath`.
    #[prost(string, optional, tag = "3")]
    pub(crate) message_path: Option<String>,
    #[prost(uint64, optional, tag = "4")]
    pub(crate) memory_bytes: Option<u64>,
    #[prost(uint64, optional, tag = "5")]
    pub(crate) fuel: Option<u64>,
    #[prost(uint64, optional, tag = "6")]
    pub(crate) wall_clock_ns: Option<u64>,
    #[prost(uint64, optional, tag = "7")]
    pub(crate) depth: Option<u64>,
}

impl GuestLaunch {
    pub(crate) fn new(
        handler: &str,
        annotations: &BTreeMap<String, String>,
        config: &v1::ContainerConfig,
    ) -> Result<Self, String> {
        let positive = |number: i64| u64::try_from(number).ok().filter(|number| *number > 0);
        let read = |key: &str, expected: &str, parse: fn(&str) -> Option<i64>| {
            let value = |text: &String| {
                parse(text)
                    .and_then(positive)
                    .ok_or_else(|| format!("the pod's annotation {key} must be {expected}, not {text:?}"))
            };
            annotations.get(key).map(value).transpose()
        };
        let number = |key| read(key, "a positive integer", |text| text.parse().ok());
        Ok(Self {
            handler: handler.to_owned(),
            compiled: None,
            message_path: config.annotations.get(MESSAGE_PATH).cloned(),
            memory_bytes: positive(crate::spec::resources(config).memory_limit_in_bytes),
            fuel: number(FUEL)?,
            wall_clock_ns: read(WALL_CLOCK, "a duration such as 30s", duration::parse)?,
            depth: number(MAX_DEPTH)?,
        })
    }
}
