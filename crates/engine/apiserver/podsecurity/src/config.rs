//! Configuration of the PodSecurity plugin: the default policy and the exemptions.

use engenho_validation::names;

use crate::level::Policy;

/// Cluster-wide configuration. By default everything is allowed and there are no exemptions.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Config {
    /// The policy for modes that a namespace has no labels for.
    pub defaults: Policy,
    /// The users, RuntimeClasses and namespaces that are exempt from all policies.
    pub exemptions: Exemptions,
}

/// The users, RuntimeClasses and namespaces that are exempt from all policies.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Exemptions {
    /// Exempt users.
    pub usernames: Vec<String>,
    /// RuntimeClasses whose pods are exempt.
    pub runtime_classes: Vec<String>,
    /// Namespaces whose pods are exempt.
    pub namespaces: Vec<String>,
}

impl Exemptions {
    /// Validates the names as upstream does.
    ///
    /// # Errors
    /// A message about the first name that is invalid or duplicated.
    pub fn validate(&self) -> Result<(), String> {
        let check = |field: &str, list: &[String], problems: fn(&str) -> Vec<String>| {
            for (at, name) in list.iter().enumerate() {
                let repeated = list[..at].contains(name).then(|| "is listed twice".to_owned());
                if let Some(problem) = problems(name).into_iter().next().or(repeated) {
                    return Err(format!("exemptions.{field}[{at}]: {name:?}: {problem}"));
                }
            }
            Ok(())
        };
        check("namespaces", &self.namespaces, names::dns_label)?;
        check("runtimeClasses", &self.runtime_classes, names::dns_subdomain)?;
        check("usernames", &self.usernames, |name| {
            Vec::from_iter(name.is_empty().then(|| "must not be empty".to_owned()))
        })
    }

    pub(crate) fn user(&self, name: &str) -> bool {
        is_listed(&self.usernames, name)
    }

    pub(crate) fn runtime_class(&self, name: &str) -> bool {
        is_listed(&self.runtime_classes, name)
    }

    pub(crate) fn namespace(&self, name: &str) -> bool {
        is_listed(&self.namespaces, name)
    }
}

fn is_listed(names: &[String], name: &str) -> bool {
    !name.is_empty() && names.iter().any(|exempt| exempt == name)
}
