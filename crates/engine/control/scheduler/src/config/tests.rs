//! Tests of scheduler configuration parsing.

use serde_json::{Value, json};

use super::*;
use crate::profile::Strategy;

fn config(rest: Value) -> Value {
    let mut config = json!({"apiVersion": "kubescheduler.config.k8s.io/v1", "kind": "KubeSchedulerConfiguration"});
    config
        .as_object_mut()
        .unwrap()
        .extend(rest.as_object().unwrap().clone());
    config
}

fn read(rest: Value) -> Result<Config, String> {
    Config::read(&config(rest)).map_err(|error| error.to_string())
}

fn profile(profile: Value) -> Profile {
    read(json!({"profiles": [profile]})).unwrap().profiles.remove(0)
}

#[test]
fn empty_configuration_equals_the_default() {
    assert_eq!(
        read(json!({"leaderElection": {"leaderElect": true}})),
        Ok(Config::default())
    );
    let config = Config::default();
    assert!(config.profile(None).is_some() && config.profile(Some("")).is_some());
    assert!(config.profile(Some("other")).is_none());
}

#[test]
fn errors_name_the_field() {
    let plugins = |plugins: Value| json!({"profiles": [{"plugins": plugins}]});
    let args = |name: &str, args: Value| json!({"profiles": [{"pluginConfig": [{"name": name, "args": args}]}]});
    let table = [
        (json!({"profile": []}), "profile: unknown field"),
        (json!({"profiles": {}}), "profiles: must be a list"),
        (
            json!({"percentageOfNodesToScore": 101}),
            "percentageOfNodesToScore: not in valid range [0-100]",
        ),
        (
            json!({"extenders": [{"urlPrefix": "http://x"}]}),
            "extenders: scheduler extenders are not supported",
        ),
        (
            json!({"profiles": [{}, {}]}),
            "profiles[1].schedulerName: duplicate profile name",
        ),
        (
            plugins(json!({"score": {"enabled": [{"name": "Nope"}]}})),
            "profiles[0].plugins.score.enabled[0].name: unknown plugin Nope",
        ),
        (
            plugins(json!({"score": {"enabled": [{"name": "NodeName"}]}})),
            "profiles[0].plugins.score.enabled[0].name: NodeName does not implement this extension point",
        ),
        (
            plugins(json!({"bind": {"disabled": [{"name": "*"}]}})),
            "profiles[0].plugins.bind: at least one bind plugin is needed",
        ),
        (
            plugins(json!({"queueSort": {"disabled": [{"name": "PrioritySort"}]}})),
            "profiles[0].plugins.queueSort: exactly one queue sort plugin is required",
        ),
        (
            args("InterPodAffinity", json!({"hardPodAffinityWeight": 101})),
            "profiles[0].pluginConfig[0].args.hardPodAffinityWeight: not in valid range [0-100]",
        ),
        (
            args("NodeResourcesFit", json!({"scoringStrategy": {"type": "Most"}})),
            "profiles[0].pluginConfig[0].args.scoringStrategy.type: unknown scoring strategy Most",
        ),
    ];
    for (text, expected) in table {
        assert_eq!(read(text.clone()), Err(expected.to_owned()), "{text}");
    }
    let old = json!({"apiVersion": "kubescheduler.config.k8s.io/v1beta3", "kind": "KubeSchedulerConfiguration"});
    let error = Config::read(&old).unwrap_err().to_string();
    assert_eq!(error, "apiVersion: must be kubescheduler.config.k8s.io/v1");
}

#[test]
fn plugins_can_be_disabled_and_reweighted() {
    let profile = profile(json!({"schedulerName": "packed", "plugins": {
        "multiPoint": {"disabled": [{"name": "ImageLocality"}], "enabled": [{"name": "NodeAffinity", "weight": 7}]},
        "score": {"disabled": [{"name": "PodTopologySpread"}], "enabled": [{"name": "InterPodAffinity", "weight": 9}]},
    }}));
    let expected = [
        (Plugin::InterPodAffinity, 9),
        (Plugin::TaintToleration, 3),
        (Plugin::NodeAffinity, 7),
        (Plugin::NodeResourcesFit, 1),
        (Plugin::VolumeBinding, 1),
        (Plugin::NodeResourcesBalancedAllocation, 1),
        (Plugin::ReplicaSpread, 6),
    ];
    assert_eq!(profile.at(ExtensionPoint::Score), expected);
    assert!(profile.has(ExtensionPoint::Filter, Plugin::PodTopologySpread));
}

#[test]
fn wildcard_disables_all_but_enabled_plugins() {
    let profile = profile(json!({"plugins": {"score": {
        "disabled": [{"name": "*"}],
        "enabled": [{"name": "NodeResourcesFit"}],
    }}}));
    assert_eq!(profile.at(ExtensionPoint::Score), [(Plugin::NodeResourcesFit, 1)]);
}

#[test]
fn plugin_args_are_parsed() {
    let shape = json!([{"utilization": 0, "score": 0}, {"utilization": 100, "score": 10}]);
    let profile = profile(json!({"pluginConfig": [
        {"name": "NodeResourcesFit", "args": {"ignoredResources": ["example.com/a"], "scoringStrategy": {
            "type": "RequestedToCapacityRatio",
            "resources": [{"name": "example.com/gpu", "weight": 5}],
            "requestedToCapacityRatio": {"shape": shape},
        }}},
        {"name": "PodTopologySpread", "args": {"defaultingType": "List", "defaultConstraints": [
            {"maxSkew": 1, "topologyKey": "rack", "whenUnsatisfiable": "DoNotSchedule"}]}},
    ]}));
    let args = profile.args;
    assert_eq!(
        args.strategy,
        Strategy::RequestedToCapacityRatio(vec![(0, 0), (100, 100)])
    );
    assert_eq!(args.fit_resources, [("example.com/gpu".to_owned(), 5)]);
    assert_eq!((args.spread_constraints.len(), args.spread_is_default), (1, false));
}
