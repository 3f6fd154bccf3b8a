use std::sync::Arc;

use engenho_apiserver::ApiServer;
use engenho_controller_runtime::{Client, Kind as _, Readiness};
use engenho_controller_testing::{World, condition, until};
use k8s_openapi::api::core::v1::Secret;
use proptest::prelude::*;
use serde_json::{Map, Value, json};

use crate::fuzzing;
use crate::resolver::Resolver;

const KEY: &str = include_str!("sops/testdata/key.txt");
const YAML: &str = include_str!("sops/testdata/all.yaml");
const SOURCES: &str = "/apis/cofre.engenho.io/v1alpha1/namespaces/default/secretsources";
const SECRETS: &str = "/api/v1/namespaces/default/secrets";

fn peak_bytes(work: impl FnOnce()) -> usize {
    allocation_counter::measure(work).bytes_max as usize
}

#[test]
fn sops_file_cannot_multiply_its_size() {
    let (long, items) = ("k".repeat(900), "0,".repeat(50_000));
    let aliases = format!("a: &a {}\nb: [{}]\n", "x".repeat(300_000), "*a,".repeat(2000));
    for file in [
        format!("{aliases}{YAML}"),
        format!("{long}: [{items}]\n{YAML}"),
        format!("{YAML}    {}: [{items}]\n    mac_only_encrypted: true\n", long),
        format!("sops_mac=\n{}", "=\n".repeat(500_000)),
        format!("[{}0]", r#"{"":0},"#.repeat(140_000)),
    ] {
        let peak = peak_bytes(|| assert!(fuzzing::sops(&file, KEY).is_err()));
        assert!(peak < 32 << 20, "{peak} bytes for {:.20}", file);
    }
}

#[test]
fn sops_key_is_found_among_many_recipients() {
    let (start, end) = (
        YAML.find("        - enc:").unwrap(),
        YAML.find("    lastmodified").unwrap(),
    );
    let other = YAML[start..end].replace("age1c4", "age1xx").replace("OHNz", "AAAA");
    let file = format!("{}{}{}", &YAML[..start], other.repeat(100), &YAML[start..]);
    assert_eq!(fuzzing::sops(&file, KEY), fuzzing::sops(YAML, KEY));
}

#[test]
fn errors_quote_no_values() {
    for file in [
        "a: *hunter2",
        "a: !!int hunter2",
        "{hunter2: 1}: 2\n- b",
        "a: \"hunter2\\q\"",
        "a=hunter2",
    ] {
        let error = fuzzing::sops(file, "AGE-SECRET-KEY-1hunter2").unwrap_err();
        assert!(!error.contains("hunter2"), "{error}");
    }
    let error = fuzzing::vault(false, br#"{"errors":["token hunter2 is revoked"]}"#, "hunter2");
    assert_eq!(error.unwrap_err(), "Vault answered 403 Forbidden: token *** is revoked");
    assert!(!fuzzing::vault(true, b"hunter2", "").unwrap_err().contains("hunter2"));
}

#[test]
fn vault_answer_with_many_values_is_refused() {
    let body = format!(r#"{{"data":{{"data":{{"a":[{}0]}}}}}}"#, r#"{"":0},"#.repeat(290_000));
    let peak = peak_bytes(|| assert!(fuzzing::vault(true, body.as_bytes(), "").is_err()));
    assert!(peak < 80 << 20, "{peak}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn reference_stays_inside_its_source(rest in "[a./# \\n]{0,12}") {
        if let Some((source, path)) = fuzzing::reference(format!("cofre://{rest}").as_bytes()) {
            prop_assert_eq!(format!("{source}/{path}"), rest.trim_end());
            prop_assert!(path.split(['/', '#']).chain([&*source]).all(|part| !["", ".", ".."].contains(&part)));
        }
    }

    #[test]
    fn edited_sops_file_is_refused_or_has_the_same_secrets(at: usize, piece in "[ -~\\n]{1,4}", count in 1..500_usize) {
        let mut file = YAML.to_owned();
        file.insert_str(at % YAML.len(), &piece.repeat(count));
        let mut result = Err(String::new());
        let peak = peak_bytes(|| result = fuzzing::sops(&file, KEY));
        prop_assert!(peak < 400 * file.len() + (1 << 20), "{peak}");
        if let Ok(values) = result {
            prop_assert_eq!(&values["db/password"], "päss\nword".as_bytes());
        }
    }

    #[test]
    fn vault_fields_are_kept_in_proportion(fields in prop::collection::btree_map(".{0,8}", ".{0,40}", 0..50)) {
        let body = json!({"data": {"data": fields}}).to_string();
        let mut values = Default::default();
        let peak = peak_bytes(|| values = fuzzing::vault(true, body.as_bytes(), "").unwrap());
        prop_assert!(peak < 100 * body.len() + 8192, "{peak}");
        prop_assert!(values.into_iter().eq(fields.into_iter().map(|(name, value)| (name, value.into_bytes()))));
    }
}

/// Returns a cluster with the generating source `random`.
async fn world() -> (World, engenho_controller_testing::Term) {
    let world = World::with_extensions(
        Vec::new(),
        engenho_apiserver::extension::Extensions {
            kinds: vec![crate::KINDS],
            admitters: vec![Arc::new(crate::SecretReferences)],
            ..Default::default()
        },
    );
    engenho_apiserver::bootstrap(&world.api, None).await.unwrap();
    create_source(&world).await;
    let term = world.run(1, crate::add);
    wait_for_reason(&world, "Available").await;
    (world, term)
}

async fn create_source(world: &World) {
    let metadata = json!({"name": "random", "annotations": {"cofre.engenho.io/rotate": "1"}});
    let spec = json!({"generate": {"type": "token", "length": 4096}});
    let source =
        json!({"apiVersion": "cofre.engenho.io/v1alpha1", "kind": "SecretSource", "metadata": metadata, "spec": spec});
    world.create(SOURCES, source).await;
}

async fn wait_for_reason(world: &World, reason: &str) {
    until(reason, || async {
        let source = world.get(&format!("{SOURCES}/random")).await?;
        (condition(&source, "Ready")["reason"] == reason).then_some(())
    })
    .await;
}

fn secret(references: usize) -> Value {
    let data: Map<_, _> = (0..references)
        .map(|at| (format!("k{at}"), format!("cofre://random/{at}").into()))
        .collect();
    let metadata = json!({"generateName": "s", "annotations": {"cofre.engenho.io/references": "true"}});
    json!({"metadata": metadata, "stringData": data})
}

async fn resolve(api: &ApiServer, stored: &Value) -> Result<usize, crate::error::ResolveError> {
    let secret = Secret::from_json(stored.to_string().as_bytes()).unwrap();
    Ok(Resolver::new(api.loopback(), "default").data(&secret).await?.len())
}

#[tokio::test]
async fn references_and_resolved_size_are_limited() {
    let (world, term) = world().await;
    term.stop().await;
    let (code, status) = world.send("POST", SECRETS, secret(1025)).await;
    assert!(
        code == 422 && status.to_string().contains("at most 1024 references"),
        "{status}"
    );
    let (fits, large) = (
        world.create(SECRETS, secret(256)).await,
        world.create(SECRETS, secret(257)).await,
    );
    assert_eq!(resolve(&world.api, &fits).await.unwrap(), 256);
    let error = resolve(&world.api, &large).await.unwrap_err();
    assert!(error.to_string().contains("exceed 1 MiB"), "{error}");
}

#[tokio::test]
async fn lost_seed_is_not_replaced_until_the_source_is() {
    let (world, term) = world().await;
    let path = format!("{SECRETS}/cofre-seed-random");
    let data = world.get(&path).await.unwrap()["data"].clone();
    world.send("DELETE", &path, Value::Null).await;
    wait_for_reason(&world, "SeedMissing").await;
    assert!(world.get(&path).await.is_none());

    world
        .create(
            SECRETS,
            json!({"metadata": {"name": "cofre-seed-random"}, "data": data}),
        )
        .await;
    wait_for_reason(&world, "Available").await;
    assert_eq!(world.get(&path).await.unwrap()["data"], data);

    world.send("DELETE", &path, Value::Null).await;
    world.send("DELETE", &format!("{SOURCES}/random"), Value::Null).await;
    create_source(&world).await;
    wait_for_reason(&world, "Available").await;
    assert_ne!(world.get(&path).await.unwrap()["data"], data);
    term.stop().await;
}

#[tokio::test]
async fn source_that_is_applied_again_gets_no_new_seed_while_its_values_are_in_use() {
    let (world, term) = world().await;
    let created = world.create(SECRETS, secret(1)).await;
    let user = format!("{SECRETS}/{}", created["metadata"]["name"].as_str().unwrap());
    let revision = || async {
        let stored = world.get(&user).await?;
        let revision = stored["metadata"]["annotations"]["cofre.engenho.io/revision"].as_str();
        revision.map(str::to_owned)
    };
    let before = until("the Secret is resolved", revision).await;

    let seed = format!("{SECRETS}/cofre-seed-random");
    world.send("DELETE", &format!("{SOURCES}/random"), Value::Null).await;
    world.send("DELETE", &seed, Value::Null).await;
    create_source(&world).await;
    wait_for_reason(&world, "SeedMissing").await;
    assert!(world.get(&seed).await.is_none());
    assert_eq!(revision().await.as_ref(), Some(&before));

    let new = json!({"metadata": {"name": "cofre-seed-random"}, "stringData": {"seed": "s".repeat(32)}});
    world.create(SECRETS, new).await;
    wait_for_reason(&world, "Available").await;
    until("new values", || async { revision().await.filter(|now| *now != before) }).await;
    term.stop().await;
}

#[tokio::test]
async fn new_source_gets_a_seed_although_a_resolved_secret_already_refers_to_it() {
    let (world, term) = world().await;
    world.send("DELETE", &format!("{SOURCES}/random"), Value::Null).await;
    world
        .send("DELETE", &format!("{SECRETS}/cofre-seed-random"), Value::Null)
        .await;
    let mut user = secret(1);
    user["metadata"]["annotations"]["cofre.engenho.io/revision"] = "0123456789abcdef".into();
    user["metadata"]["annotations"]["cofre.engenho.io/generators"] = "other".into();
    world.create(SECRETS, user).await;
    create_source(&world).await;
    wait_for_reason(&world, "Available").await;
    term.stop().await;
}

#[tokio::test]
async fn report_keeps_conditions_of_other_writers() {
    let (world, term) = world().await;
    term.stop().await;
    let path = format!("{SOURCES}/random");
    let stale = world.get(&path).await.unwrap();
    let foreign = json!({"type": "example.com/Audited", "status": "True"});
    let patch = json!({"status": {"conditions": [foreign, condition(&stale, "Ready")]}});
    assert_eq!(world.send("PATCH", &format!("{path}/status"), patch).await.0, 200);

    let client = Client::control(world.api.clone(), 1, "test");
    let readiness = Readiness {
        is_ready: false,
        reason: "Unavailable",
        message: "down".to_owned(),
    };
    assert!(client.report(&path, &stale, json!({}), &readiness).await.unwrap());
    let written = world.get(&path).await.unwrap();
    assert_eq!(written["status"]["conditions"][0], foreign);
    assert_eq!(condition(&written, "Ready")["reason"], "Unavailable");
    assert!(!client.report(&path, &written, json!({}), &readiness).await.unwrap());
}
