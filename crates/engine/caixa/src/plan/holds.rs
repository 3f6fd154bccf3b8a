//! The objects that are held back, because a dependency is unsatisfied or because their supervisor or application does
//! not accept them.

use std::collections::BTreeMap;

use super::spec::{Caixa, ChildSpec, Kind, Requirement};

/// Maximum number of pods of one child. Each has an entry in the supervisor's status.
pub(crate) const INSTANCES_MAX: u32 = 100;

/// Maximum number of versions in a message.
const VERSIONS_MAX: usize = 10;

/// The reason and message of each held object, by its kind and name.
pub(crate) type Holds = BTreeMap<String, (&'static str, String)>;

pub(crate) fn find(caixas: &[Caixa]) -> Holds {
    let mut by_name: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for (at, caixa) in caixas.iter().enumerate() {
        by_name.entry(caixa.nome()).or_default().push(at);
    }
    let named = |wanted: &Requirement| by_name.get(&*wanted.caixa).into_iter().flatten().copied();
    let mut holds = Holds::new();
    for user in caixas {
        let children = user
            .spec
            .supervision
            .children
            .iter()
            .map(|child| (&child.target, Some(child)));
        for (wanted, child) in children.chain(user.spec.application.membros.iter().map(|member| (member, None))) {
            for used in named(wanted)
                .map(|at| &caixas[at])
                .filter(|used| used.kind.is_runnable())
            {
                if !wanted.accepts(used) {
                    holds.insert(
                        used.to_string(),
                        (
                            "VersionNotAccepted",
                            format!("{user} needs {wanted}, but the version is {}", used.spec.versao),
                        ),
                    );
                } else if let Some(feature) = child.and_then(|child| unsupervisable(used, child)) {
                    holds.insert(
                        used.to_string(),
                        (
                            "NotSupervisable",
                            format!("as a child of {user}, it cannot have {feature}"),
                        ),
                    );
                }
            }
        }
    }

    // Objects become available from the leaves up, so those in a cycle never do.
    let mut is_available = vec![false; caixas.len()];
    let unmet = |at: usize, is_available: &[bool]| {
        caixas[at]
            .spec
            .deps
            .iter()
            .find(|dep| !named(dep).any(|other| is_available[other] && dep.accepts(&caixas[other])))
    };
    let mut missing: Vec<usize> = caixas.iter().map(|caixa| caixa.spec.deps.len()).collect();
    let open: Vec<usize> = (0..caixas.len())
        .filter(|at| !holds.contains_key(&caixas[*at].to_string()))
        .collect();
    let mut waiting: BTreeMap<&str, Vec<(usize, &Requirement)>> = BTreeMap::new();
    for &at in &open {
        caixas[at]
            .spec
            .deps
            .iter()
            .for_each(|dep| waiting.entry(&dep.caixa).or_default().push((at, dep)));
    }
    let mut leaves: Vec<usize> = open.iter().copied().filter(|at| missing[*at] == 0).collect();
    while let Some(leaf) = leaves.pop() {
        is_available[leaf] = true;
        let Some(users) = waiting.get_mut(caixas[leaf].nome()) else {
            continue;
        };
        for (user, _) in users.extract_if(.., |(_, dep)| dep.accepts(&caixas[leaf])) {
            missing[user] -= 1;
            leaves.extend((missing[user] == 0).then_some(user));
        }
    }
    for (at, dep) in open.into_iter().filter_map(|at| Some((at, unmet(at, &is_available)?))) {
        let versions: Vec<&str> = named(dep)
            .take(VERSIONS_MAX)
            .map(|other| &*caixas[other].spec.versao)
            .collect();
        let hold = match named(dep).any(|other| dep.accepts(&caixas[other])) {
            true => (
                "DependencyHeld",
                format!("it needs {dep}, which is held back itself or part of a dependency cycle"),
            ),
            false if versions.is_empty() => (
                "DependencyMissing",
                format!("it needs {dep}, which does not exist in this namespace"),
            ),
            false => (
                "DependencyUnsatisfied",
                format!("it needs {dep}, but this namespace has {}", versions.join(", ")),
            ),
        };
        holds.insert(caixas[at].to_string(), hold);
    }
    holds
}

/// Returns a feature of an object that has no meaning under a supervisor.
fn unsupervisable(caixa: &Caixa, child: &ChildSpec) -> Option<&'static str> {
    let workload = &caixa.spec.workload;
    let features = [
        ("`schedule`", workload.schedule.is_some()),
        ("`backoffLimit`", workload.backoff_limit.is_some()),
        ("`autoscale`", workload.autoscale.is_some()),
        ("more than 100 replicas", workload.replicas > Some(INSTANCES_MAX)),
        (
            "several instances",
            caixa.kind == Kind::Supervisor && child.instances > Some(1),
        ),
    ];
    features.into_iter().find_map(|(name, is_used)| is_used.then_some(name))
}
