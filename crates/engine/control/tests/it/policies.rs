//! Type checking of ValidatingAdmissionPolicies.

use serde_json::json;

use crate::it::world::{Start, World, until};

const POLICIES: &str = "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicies";

#[tokio::test(start_paused = true)]
async fn type_errors_are_reported_in_policy_status() {
    let world = World::new(Vec::new());
    let running = world.start(1);
    world.settled(&running).await;
    let policy = json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingAdmissionPolicy", "metadata": {"name": "p"},
        "spec": {
            "matchConstraints": {"resourceRules": [{"apiGroups": [""], "apiVersions": ["v1"],
                "operations": ["CREATE"], "resources": ["pods"]}]},
            "validations": [{"expression": "object.spec.hostNetwork == true"}, {"expression": "object.spec.hostnetwork == true"}],
        },
    });
    world.create(POLICIES, policy).await;
    let path = format!("{POLICIES}/p");
    let updated = until("the status", || async {
        let policy = world.get(&path).await?;
        (policy["status"]["observedGeneration"] == 1).then_some(policy)
    })
    .await;
    let warnings = &updated["status"]["typeChecking"]["expressionWarnings"];
    assert_eq!(warnings.as_array().map(Vec::len), Some(1), "{warnings}");
    assert_eq!(warnings[0]["fieldRef"], "spec.validations[1].expression");
    let text = "/v1, Kind=Pod: ERROR: <input>:1:12: undefined field 'hostnetwork'\n | object.spec.hostnetwork == true\n | \
                ...........^\n";
    assert_eq!(warnings[0]["warning"], text);
    // In `managedFields`, Apply entries sort before Update entries.
    let manager = &updated["metadata"]["managedFields"][0];
    assert_eq!(
        (&manager["manager"], &manager["operation"], &manager["subresource"]),
        (
            &json!("validatingadmissionpolicy-status"),
            &json!("Apply"),
            &json!("status")
        )
    );
    running.stop().await;
}
