//! Properties of decoding, for every kind that a controller, the scheduler, the kubelet, the proxy or DNS reads.

use engenho_catalog::Schema;
use engenho_patch::{round_trip, typecheck};
use k8s_openapi::Resource;
use k8s_openapi::api::{
    apps, authentication, authorization, autoscaling, batch, certificates, coordination, core, discovery, networking,
    node, policy, resource, storage,
};
use proptest::prelude::*;
use proptest::test_runner::TestRng;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::typed::testing::{Generator, Level, assert_kept, samples_of, schemas};

/// A kind's schema, and a function that decodes an object and encodes it again as a typed writer does.
type Reader = (Schema<'static>, fn(&Value) -> serde_json::Result<Value>);

/// Returns a kind's reader for each known Kubernetes version.
fn readers_of<T: Resource + Serialize + DeserializeOwned>() -> Vec<Reader> {
    let read: fn(&Value) -> serde_json::Result<Value> = |stored| {
        let typed: T = crate::typed::from_slice(stored.to_string().as_bytes())?;
        serde_json::from_slice(&serde_json::to_vec(&typed)?)
    };
    let schemas = schemas(T::GROUP, T::VERSION, T::KIND);
    schemas.into_iter().map(|schema| (schema, read)).collect()
}

fn readers() -> Vec<Reader> {
    macro_rules! readers {
        ($($group:ident::$version:ident::{$($kind:ident),*}),* $(,)?) => {
            [$($(readers_of::<$group::$version::$kind>()),*),*].concat()
        };
    }
    readers![
        apps::v1::{ControllerRevision, DaemonSet, Deployment, ReplicaSet, StatefulSet},
        authentication::v1::{TokenRequest, TokenReview},
        authorization::v1::{SubjectAccessReview},
        autoscaling::v2::{HorizontalPodAutoscaler},
        batch::v1::{CronJob, Job},
        certificates::v1::{CertificateSigningRequest, ClusterTrustBundle, PodCertificateRequest},
        coordination::v1::{Lease},
        core::v1::{ConfigMap, Endpoints, Event, Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod},
        core::v1::{ReplicationController, ResourceQuota, Secret, Service, ServiceAccount},
        discovery::v1::{EndpointSlice},
        networking::v1::{IPAddress, NetworkPolicy, ServiceCIDR},
        node::v1::{RuntimeClass},
        policy::v1::{PodDisruptionBudget},
        resource::v1::{DeviceClass, ResourceClaim, ResourceClaimTemplate, ResourceSlice},
        storage::v1::{CSIDriver, CSINode, CSIStorageCapacity, StorageClass, VolumeAttachment, VolumeAttributesClass},
    ]
}

/// Returns the stored form of a request body, without defaulting.
fn stored(mut body: Value, schema: Schema<'_>) -> Value {
    round_trip::decoded(&mut body, &schema);
    round_trip::encoded(&mut body, &schema);
    round_trip::stored(&mut body, &schema);
    body
}

/// Describes the first difference between two values, ignoring the `apiVersion` and `kind` that typed clients add.
fn difference(left: &Value, right: &Value) -> Option<String> {
    match (left, right) {
        (Value::Object(one), Value::Object(other)) => {
            let names = one.keys().chain(other.keys());
            let mut names =
                names.filter(|name| one.contains_key(*name) || !matches!(name.as_str(), "apiVersion" | "kind"));
            names.find_map(|name| Some(format!(".{name}{}", difference(&left[name], &right[name])?)))
        }
        (Value::Array(one), Value::Array(other)) if one.len() == other.len() => {
            one.iter().zip(other).find_map(|(one, other)| difference(one, other))
        }
        _ => (left != right).then(|| format!(": {left} became {right}")),
    }
}

fn rngs() -> impl Strategy<Value = TestRng> {
    Just(()).prop_perturb(|(), rng| rng)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn every_accepted_object_is_decoded(rng in rngs()) {
        let mut generator = Generator { rng, level: Level::Decodable };
        for (schema, read) in readers() {
            let sent = generator.structure(schema);
            prop_assert_eq!(typecheck::check(&sent, &schema), Ok(()));
            // Earlier releases stored much of an object as it was sent.
            for object in [stored(sent.clone(), schema), sent] {
                let error = read(&object).err();
                prop_assert!(error.is_none(), "{:?}: {:?}", schema.body().kinds, error);
            }
        }
    }

    #[test]
    fn typed_round_trip_preserves_stored_form(rng in rngs()) {
        let mut generator = Generator { rng, level: Level::Complete };
        for (schema, read) in readers() {
            let sent = generator.structure(schema);
            let before = stored(sent.clone(), schema);
            for object in [&before, &sent] {
                let after = stored(read(object).unwrap(), schema);
                prop_assert_eq!(difference(&before, &after), None, "{:?}", schema.body().kinds);
            }
        }
    }

    #[test]
    fn fields_of_the_wrong_type_do_not_hide_an_object(rng in rngs()) {
        let mut generator = Generator { rng, level: Level::Damaged };
        for (schema, read) in readers() {
            let mut object = generator.structure(schema);
            object["metadata"] = json!({"name": "n", "labels": 1});
            let name = read(&object).map(|typed| typed["metadata"]["name"].clone());
            prop_assert_eq!(name.map_err(|error| error.to_string()), Ok(json!("n")), "{:?}", schema.body().kinds);
        }
    }
}

/// Fails if the catalog has a field that k8s-openapi lacks, which every typed update would erase.
#[test]
fn structs_keep_fields_of_every_known_version() {
    for (schema, read) in readers() {
        for object in samples_of(schema) {
            assert_kept(&object, &read(&object).unwrap(), &[]);
        }
    }
}

#[test]
#[should_panic(expected = "erased or changed: spec.containers.future")]
fn field_that_the_structs_lack_is_detected() {
    let (_, read) = readers_of::<core::v1::Pod>()[0];
    let pod = json!({"spec": {"containers": [{"name": "a", "future": 1}]}});
    assert_kept(&pod, &read(&pod).unwrap(), &[]);
}

#[test]
fn equal_templates_compare_equal_whichever_release_stored_them() {
    let template = |size: &str| {
        let value = json!({"spec": {"volumes": [{"name": "v", "emptyDir": {"sizeLimit": size}}]}});
        crate::typed::from_value::<core::v1::PodTemplateSpec>(value, "io.k8s.api.core.v1.PodTemplateSpec").unwrap()
    };
    assert_eq!(template("1024Mi"), template("1Gi"));
    assert_ne!(template("1025Mi"), template("1Gi"));
}
