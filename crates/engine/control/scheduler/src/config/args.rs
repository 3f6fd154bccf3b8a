//! Parser of plugin arguments (`pluginConfig`).

use engenho_apimachinery::required_nodes;
use k8s_openapi::api::core::v1::{Affinity, NodeAffinity, PodSpec, TopologySpreadConstraint};
use serde_json::Value;

use super::reader::{ConfigError, Fields, flag, invalid, list, name, names, object, whole};
use crate::framework::{Plugin, SCORE_MAX};
use crate::profile::{Args, Strategy};

/// Maximum score of a point in a `RequestedToCapacityRatio` shape.
const POINT_MAX: i64 = 10;
/// Longest `filterTimeout`, and the meaning of 0. Other controllers wait while the scheduler searches.
const FILTER_TIMEOUT_MAX_MS: u64 = 100_000;

pub(crate) fn read(path: &str, value: &Value, args: &mut Args) -> Result<(), ConfigError> {
    let mut seen = Vec::new();
    for (at, value) in list(path, value)?.iter().enumerate() {
        let path = format!("{path}[{at}]");
        let mut fields = Fields::new(&path, value)?;
        let Some((at, value)) = fields.take("name") else {
            return Err(invalid(&format!("{path}.name"), "is required"));
        };
        let text = name(&at, value)?;
        let plugin = Plugin::from_name(text).ok_or_else(|| invalid(&at, &format!("unknown plugin {text}")))?;
        if seen.contains(&plugin) {
            return Err(invalid(&at, &format!("repeated config for plugin {plugin}")));
        }
        seen.push(plugin);
        if let Some((path, value)) = fields.take("args") {
            let mut fields = Fields::new(&path, value)?;
            fields.take("apiVersion");
            fields.take("kind");
            of_plugin(plugin, &mut fields, args)?;
            fields.done()?;
        }
        fields.done()?;
    }
    Ok(())
}

fn of_plugin(plugin: Plugin, fields: &mut Fields<'_>, args: &mut Args) -> Result<(), ConfigError> {
    match plugin {
        Plugin::NodeAffinity => {
            if let Some((path, value)) = fields.take("addedAffinity") {
                add_affinity(object(&path, value)?, args);
            }
        }
        Plugin::NodeResourcesFit => fit(fields, args)?,
        Plugin::NodeResourcesBalancedAllocation => {
            if let Some((path, value)) = fields.take("resources") {
                args.balanced_resources = resources(&path, value)?;
            }
        }
        Plugin::PodTopologySpread => spread(fields, args)?,
        Plugin::InterPodAffinity => {
            if let Some(weight) = fields.whole("hardPodAffinityWeight", 0, 100)? {
                args.hard_affinity_weight = weight;
            }
            if let Some((path, value)) = fields.take("ignorePreferredTermsOfExistingPods") {
                args.ignores_preferences_of_others = flag(&path, value)?;
            }
        }
        Plugin::DefaultPreemption => {
            let size = |number: i64| usize::try_from(number).unwrap_or(0);
            if let Some(percent) = fields.whole("minCandidateNodesPercentage", 0, 100)? {
                args.candidates_percent = size(percent);
            }
            if let Some(least) = fields.whole("minCandidateNodesAbsolute", 0, i64::from(i32::MAX))? {
                args.candidates_min = size(least);
            }
        }
        Plugin::VolumeBinding => {
            if let Some(seconds) = fields.whole("bindTimeoutSeconds", 0, i64::from(i32::MAX))? {
                args.bind_timeout_seconds = seconds.unsigned_abs();
            }
            if let Some((path, value)) = fields.take("shape")
                && !list(&path, value)?.is_empty()
            {
                args.storage_shape = points(&path, value)?;
            }
        }
        Plugin::DynamicResources => {
            if let Some((path, value)) = fields.take("bindingTimeout") {
                let duration = value.as_str().and_then(engenho_cel::Duration::parse);
                args.binding_timeout_ms = duration
                    .and_then(|duration| u64::try_from(duration.nanos / 1_000_000).ok())
                    .filter(|timeout_ms| *timeout_ms >= 1_000)
                    .ok_or_else(|| invalid(&path, "must be at least 1 second"))?;
            }
            if let Some((path, value)) = fields.take("filterTimeout") {
                let duration = value.as_str().and_then(engenho_cel::Duration::parse);
                args.filter_timeout_ms = match duration.and_then(|duration| u64::try_from(duration.nanos).ok()) {
                    Some(0) => FILTER_TIMEOUT_MAX_MS,
                    Some(nanos) => (nanos / 1_000_000).min(FILTER_TIMEOUT_MAX_MS),
                    None => return Err(invalid(&path, "must be zero or a positive duration, such as 10s")),
                };
            }
        }
        _ => {}
    }
    Ok(())
}

fn add_affinity(added: NodeAffinity, args: &mut Args) {
    args.added_preferences = added
        .preferred_during_scheduling_ignored_during_execution
        .clone()
        .unwrap_or_default();
    args.added_affinity = required_nodes!(&PodSpec {
        affinity: Some(Affinity {
            node_affinity: Some(added),
            ..Affinity::default()
        }),
        ..PodSpec::default()
    });
}

/// Parses a list of resources with weights.
fn resources(path: &str, value: &Value) -> Result<Vec<(String, i64)>, ConfigError> {
    let one = |(at, value): (usize, &Value)| {
        let path = format!("{path}[{at}]");
        let mut fields = Fields::new(&path, value)?;
        let Some((at, value)) = fields.take("name") else {
            return Err(invalid(&format!("{path}.name"), "is required"));
        };
        let weight = fields.whole("weight", 1, 100)?.unwrap_or(1);
        fields.done()?;
        Ok((name(&at, value)?.to_owned(), weight))
    };
    list(path, value)?.iter().enumerate().map(one).collect()
}

fn fit(fields: &mut Fields<'_>, args: &mut Args) -> Result<(), ConfigError> {
    if let Some((path, value)) = fields.take("ignoredResources") {
        args.ignored_resources = names(&path, value)?.into_iter().collect();
    }
    if let Some((path, value)) = fields.take("ignoredResourceGroups") {
        args.ignored_groups = names(&path, value)?.into_iter().collect();
    }
    let Some((path, value)) = fields.take("scoringStrategy") else {
        return Ok(());
    };
    let mut fields = Fields::new(&path, value)?;
    if let Some((path, value)) = fields.take("resources") {
        args.fit_resources = resources(&path, value)?;
    }
    let ratio = fields.take("requestedToCapacityRatio");
    args.strategy = match fields.take("type") {
        None => Strategy::LeastAllocated,
        Some((at, value)) => match name(&at, value)? {
            "LeastAllocated" => Strategy::LeastAllocated,
            "MostAllocated" => Strategy::MostAllocated,
            "RequestedToCapacityRatio" => {
                let Some((path, value)) = ratio else {
                    return Err(invalid(&format!("{path}.requestedToCapacityRatio"), "is required"));
                };
                Strategy::RequestedToCapacityRatio(shape(&path, value)?)
            }
            other => return Err(invalid(&at, &format!("unknown scoring strategy {other}"))),
        },
    };
    fields.done()
}

/// Parses the shape of `RequestedToCapacityRatio`.
fn shape(path: &str, value: &Value) -> Result<Vec<(i64, i64)>, ConfigError> {
    let mut fields = Fields::new(path, value)?;
    let Some((path, value)) = fields.take("shape") else {
        return Err(invalid(
            &format!("{path}.shape"),
            "at least one point must be specified",
        ));
    };
    fields.done()?;
    points(&path, value)
}

/// Parses the points of a shape, in order of increasing utilization.
fn points(path: &str, value: &Value) -> Result<Vec<(i64, i64)>, ConfigError> {
    let mut points: Vec<(i64, i64)> = Vec::new();
    for (at, value) in list(path, value)?.iter().enumerate() {
        let path = format!("{path}[{at}]");
        let mut fields = Fields::new(&path, value)?;
        let utilization = fields.whole("utilization", 0, 100)?.unwrap_or(0);
        let score = fields.whole("score", 0, POINT_MAX)?.unwrap_or(0);
        fields.done()?;
        if points.last().is_some_and(|(before, _)| *before >= utilization) {
            return Err(invalid(
                &format!("{path}.utilization"),
                "values must be sorted in increasing order",
            ));
        }
        points.push((utilization, score * (SCORE_MAX / POINT_MAX)));
    }
    if points.is_empty() {
        return Err(invalid(path, "at least one point must be specified"));
    }
    Ok(points)
}

fn spread(fields: &mut Fields<'_>, args: &mut Args) -> Result<(), ConfigError> {
    let constraints = fields.take("defaultConstraints");
    let own: Vec<TopologySpreadConstraint> = match &constraints {
        Some((path, value)) => object(path, value)?,
        None => Vec::new(),
    };
    let system = match fields.take("defaultingType") {
        None => true,
        Some((path, value)) => match name(&path, value)? {
            "System" => true,
            "List" => false,
            other => return Err(invalid(&path, &format!("{other} is neither System nor List"))),
        },
    };
    if system && !own.is_empty() {
        let path = constraints.map(|(path, _)| path).unwrap_or_default();
        return Err(invalid(&path, "must be empty when defaultingType is System"));
    }
    for (at, constraint) in own.iter().enumerate() {
        let path = format!("{}[{at}]", constraints.as_ref().map_or("", |(path, _)| path));
        if constraint.label_selector.is_some() {
            return Err(invalid(
                &format!("{path}.labelSelector"),
                "must not be set; it is derived from each pod's Services and controller",
            ));
        }
        whole(
            &format!("{path}.maxSkew"),
            &constraint.max_skew.into(),
            1,
            i64::from(i32::MAX),
        )?;
    }
    if !system {
        (args.spread_constraints, args.spread_is_default) = (own, false);
    }
    Ok(())
}
