//! How the plugin is configured: defaults, and who is exempt.

use engenho_validation::names;

use crate::level::Policy;

/// What holds in every namespace. By default nothing is forbidden and nobody is exempt.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Config {
    /// What holds where labels say nothing.
    pub defaults: Policy,
    /// Whom no policy holds for.
    pub exemptions: Exemptions,
}

/// Whom no policy holds for.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Exemptions {
    /// Users whose requests are not looked at.
    pub usernames: Vec<String>,
    /// Runtime classes whose pods are not looked at.
    pub runtime_classes: Vec<String>,
    /// Namespaces whose pods are not looked at.
    pub namespaces: Vec<String>,
}

impl Exemptions {
    /// Checks the names as upstream does.
    ///
    /// # Errors
    /// Describes the first name that is invalid or repeated.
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
        holds(&self.usernames, name)
    }

    pub(crate) fn runtime_class(&self, name: &str) -> bool {
        holds(&self.runtime_classes, name)
    }

    pub(crate) fn namespace(&self, name: &str) -> bool {
        holds(&self.namespaces, name)
    }
}

fn holds(names: &[String], name: &str) -> bool {
    !name.is_empty() && names.iter().any(|exempt| exempt == name)
}
