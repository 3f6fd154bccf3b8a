//! The grants that keep the pods and workloads of tenants allowed after an upgrade or an import.

use std::collections::{BTreeMap, BTreeSet};

use engenho_authz::Identity;
use engenho_podsecurity::Level;

use super::inventory::stored_token;
use super::plan::{self, ACCOUNTS, ENFORCE, Limits};
use super::uses::Uses;
use crate::base::object;
use crate::context::extension::Loopback;
use crate::grants::{self, Grant};
use crate::protocol::status::Status;

/// Returns the missing grants of the namespaces that have tenants, or in which their ServiceAccounts create pods. No object
/// records who wrote it, so all of theirs count.
pub fn missing_grants(server: &Loopback) -> Result<Vec<Grant>, Status> {
    let rbac = server.0.deps.authorizer.rbac();
    let config = super::config(&server.0);
    let mut missing = Vec::new();
    let namespaces = Vec::from_iter(grants::objects(server, "", "namespaces")?);
    let homes = namespaces
        .iter()
        .filter(|namespace| super::has_tenants(&rbac, namespace));
    let homes = BTreeSet::from_iter(homes.map(object::name));
    for namespace in &namespaces {
        let limits = Limits {
            version: server.0.features().version(),
            config: &config,
            rbac: &rbac,
            namespace,
            user: &Identity::default(),
        };
        let name = object::name(namespace);
        if (homes.contains(name) || rbac.has_pod_creator_from(name, &homes)) && !limits.are_lifted() {
            missing.extend(of_namespace(server, &limits)?);
        }
    }
    Ok(missing)
}

fn of_namespace(server: &Loopback, limits: &Limits<'_>) -> Result<Option<Grant>, Status> {
    let namespace = object::name(limits.namespace);
    // A namespace that enforces a level already refuses to create such a pod again.
    let was_open = limits.enforced().level == Level::Privileged;
    let mut accounts = BTreeMap::new();
    for (group, plural, pointer) in plan::runnable_kinds() {
        let listed = server.list(&super::prefix(group, plural, namespace))?;
        for stored in listed.filter_map(Result::ok) {
            let Some(pod) = stored.pointer(pointer) else {
                continue;
            };
            let user = format!("{plural}/{}", object::name(&stored));
            if was_open && limits.of_host(pod).is_some() {
                return Ok(Some(Grant::on_namespace(
                    namespace,
                    "labels",
                    ENFORCE,
                    "privileged",
                    &user,
                )));
            }
            let uses = Uses::of(&stored, pod);
            let mut used = vec![uses.account];
            for name in &uses.secrets {
                let secret = stored_token(&server.0, namespace, name)?;
                used.extend(secret.as_ref().and_then(plan::token_account).map(str::to_owned));
            }
            for account in used {
                if !accounts.contains_key(&account) && limits.of_account(&account).is_some() {
                    accounts.insert(account, user.clone());
                }
            }
        }
    }
    let list = plan::granted_accounts(limits.namespace).chain(accounts.keys().map(String::as_str));
    let list = Vec::from_iter(list).join(",");
    let user = accounts.values().next();
    Ok(user.map(|user| Grant::on_namespace(namespace, "annotations", ACCOUNTS, &list, user)))
}
