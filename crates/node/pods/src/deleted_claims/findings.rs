//! Findings about protected data whose space is needed.

use engenho_volume_api::DeletedClaim;
use foundation::finding::Finding;

/// Maximum number of entries that get a warning of their own.
const WARNINGS_MAX: usize = 5;

pub(super) fn of<'a>(all: impl Iterator<Item = &'a DeletedClaim>) -> Vec<Finding> {
    let describe = |deleted: &DeletedClaim| {
        let nodes = Vec::from_iter(deleted.spec.nodes.iter().map(String::as_str));
        let message = format!(
            "the former data of the claim {} on {} is protected for up to a day, although its space is needed",
            deleted.title(),
            nodes.join(", ")
        );
        let remedy = format!(
            "run `engenho volume erase {}` if you do not need to undo its replacement",
            deleted.name()
        );
        Finding::warning("KeptDataInTheWay", message, remedy).about("volume", deleted.name())
    };
    let mut warnings = Vec::from_iter(all.filter(|deleted| deleted.is_in_the_way()).map(describe));
    if warnings.len() > WARNINGS_MAX {
        let more = warnings.split_off(WARNINGS_MAX).len();
        let message = format!("the space of {more} more protected volumes is needed");
        warnings.push(Finding::notice("Omitted", message, "see `engenho volume deleted`"));
    }
    warnings
}

/// Returns the warning about the claims whose data stays on a nearly full disk.
pub(super) fn of_spared(claims: &[String]) -> Option<Finding> {
    let first = claims.first()?;
    let message = format!(
        "a disk is nearly full, and the data of {} deleted claims, such as {first}, does not give way to other \
         namespaces in its first day",
        claims.len()
    );
    let remedy = format!("run `engenho volume erase {first}` if it is not needed");
    Some(Finding::warning("KeptDataInTheWay", message, remedy))
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn only_protected_data_whose_space_is_needed_is_warned_of() {
        let full = json!({"n1": {"mustYield": true}});
        for (is_protected, status, count) in [
            (true, json!({"nodes": full}), 1),
            (true, json!({"message": "protected, although the claims need it"}), 1),
            (true, json!({"nodes": {"n1": {}, "left": {"mustYield": true}}}), 0),
            (true, json!({"nodes": full, "state": "Erasing"}), 0),
            (false, json!({"nodes": full}), 0),
        ] {
            let spec = json!({"protected": is_protected, "nodes": ["n1"]});
            let deleted = json!({"metadata": {"name": "pvc-1"}, "spec": spec, "status": status});
            let deleted: DeletedClaim = from_value(deleted).unwrap();
            let warnings = of([&deleted].into_iter());
            assert_eq!(warnings.len(), count, "{status}");
            assert!(
                warnings
                    .iter()
                    .all(|warning| warning.remedy.contains("volume erase pvc-1"))
            );
            assert_eq!(of([&deleted; 20].into_iter()).len(), count * (WARNINGS_MAX + 1));
        }
    }
}
