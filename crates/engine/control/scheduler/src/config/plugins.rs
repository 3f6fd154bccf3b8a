//! Parser of a profile's `plugins`: merges enabled and disabled plugins with the defaults, in upstream's order.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::reader::{ConfigError, Fields, invalid, list, name, whole};
use crate::framework::{ExtensionPoint, Plugin};
use crate::profile::{Points, default_weight};

/// The `enabled` and `disabled` lists of one extension point or of `multiPoint`.
#[derive(Default)]
struct PluginSet {
    enabled: Vec<(Plugin, Option<i64>)>,
    disabled: BTreeSet<Plugin>,
    all_disabled: bool,
}

impl PluginSet {
    fn read(path: &str, value: &Value, point: Option<ExtensionPoint>) -> Result<Self, ConfigError> {
        let mut fields = Fields::new(path, value)?;
        let mut set = Self::default();
        if let Some((path, value)) = fields.take("enabled") {
            for (at, value) in list(&path, value)?.iter().enumerate() {
                let path = format!("{path}[{at}]");
                let (plugin, weight) = read_one(&path, value)?;
                let Some(plugin) = plugin else {
                    return Err(invalid(&format!("{path}.name"), "only disabled plugins can be *"));
                };
                if point.is_some_and(|point| !plugin.points().contains(&point)) {
                    return Err(invalid(
                        &format!("{path}.name"),
                        &format!("{plugin} does not implement this extension point"),
                    ));
                }
                if set.enabled.iter().any(|(other, _)| *other == plugin) {
                    return Err(invalid(
                        &format!("{path}.name"),
                        &format!("{plugin} is already enabled"),
                    ));
                }
                set.enabled.push((plugin, weight.filter(|weight| *weight != 0)));
            }
        }
        if let Some((path, value)) = fields.take("disabled") {
            for (at, value) in list(&path, value)?.iter().enumerate() {
                match read_one(&format!("{path}[{at}]"), value)?.0 {
                    Some(plugin) => set.disabled.insert(plugin),
                    None => std::mem::replace(&mut set.all_disabled, true),
                };
            }
        }
        fields.done()?;
        Ok(set)
    }

    fn disables(&self, plugin: Plugin) -> bool {
        self.all_disabled || self.disabled.contains(&plugin)
    }
}

/// Parses a plugin (`None` for `*`) and its weight.
fn read_one(path: &str, value: &Value) -> Result<(Option<Plugin>, Option<i64>), ConfigError> {
    let mut fields = Fields::new(path, value)?;
    let Some((at, value)) = fields.take("name") else {
        return Err(invalid(&format!("{path}.name"), "is required"));
    };
    let weight = fields.take("weight");
    let weight = weight
        .map(|(path, value)| whole(&path, value, 0, i64::from(i32::MAX)))
        .transpose()?;
    fields.done()?;
    let text = name(&at, value)?;
    let plugin = Plugin::from_name(text);
    if plugin.is_none() && text != "*" {
        return Err(invalid(&at, &format!("unknown plugin {text}")));
    }
    Ok((plugin, weight))
}

/// Returns a profile's plugins: the defaults, modified by `multiPoint` and then by each extension point.
pub(crate) fn read(path: &str, value: &Value) -> Result<Points, ConfigError> {
    let mut fields = Fields::new(path, value)?;
    let multi_point = match fields.take("multiPoint") {
        Some((path, value)) => PluginSet::read(&path, value, None)?,
        None => PluginSet::default(),
    };
    let mut set = BTreeMap::new();
    for point in ExtensionPoint::ALL {
        if let Some((path, value)) = fields.take(point.name()) {
            set.insert(*point, PluginSet::read(&path, value, Some(*point))?);
        }
    }
    fields.done()?;
    let multi_point = merged(&multi_point);
    let none = PluginSet::default();
    let of = |point: &ExtensionPoint| (*point, at_point(*point, &multi_point, set.get(point).unwrap_or(&none)));
    Ok(ExtensionPoint::ALL.iter().map(of).collect())
}

/// Applies `multiPoint` to the defaults: drops disabled plugins, overrides weights, and appends the other enabled ones.
fn merged(set: &PluginSet) -> Vec<(Plugin, i64)> {
    let weight = |plugin: Plugin| set.enabled.iter().find(|(other, _)| *other == plugin);
    let kept = Plugin::ALL.iter().filter(|plugin| !set.disables(**plugin));
    let mut all: Vec<_> = kept
        .map(|plugin| match weight(*plugin) {
            Some((_, weight)) => (*plugin, weight.unwrap_or(1)),
            None => (*plugin, default_weight(*plugin)),
        })
        .collect();
    for (plugin, weight) in &set.enabled {
        if !all.iter().any(|(other, _)| other == plugin) {
            all.push((*plugin, weight.unwrap_or(1)));
        }
    }
    all
}

/// Orders an extension point's plugins: those that override a `multiPoint` entry, the remaining `multiPoint` ones, then
/// those enabled only here.
fn at_point(point: ExtensionPoint, multi_point: &[(Plugin, i64)], set: &PluginSet) -> Vec<(Plugin, i64)> {
    let is_multi_point = |plugin: Plugin| multi_point.iter().any(|(other, _)| *other == plugin);
    let own = set
        .enabled
        .iter()
        .map(|(plugin, weight)| (*plugin, weight.unwrap_or(1)));
    let (again, only): (Vec<_>, Vec<_>) = own.partition(|(plugin, _)| is_multi_point(*plugin));
    let kept = |(plugin, _): &&(Plugin, i64)| {
        let set_again = again.iter().any(|(other, _)| other == plugin);
        plugin.points().contains(&point) && !set.disables(*plugin) && !set_again
    };
    let rest: Vec<_> = multi_point.iter().filter(kept).copied().collect();
    again.into_iter().chain(rest).chain(only).collect()
}
