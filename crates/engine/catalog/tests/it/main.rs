//! Test of lazy parsing. It has its own binary, because the parsed tables are process-wide.

use engenho_catalog::discovery::{self, AggregatedRoot, AggregatedVersion};
use engenho_catalog::schema::{Descriptions, definitions};
use engenho_catalog::{Catalog, openapi};
use engenho_features::KubernetesVersion;

/// Must be the only test, so that nothing else in the process parses definitions meanwhile.
#[test]
fn definitions_are_parsed_lazily() {
    let catalog = Catalog::for_version(KubernetesVersion::V1_34);
    for version in [AggregatedVersion::V2, AggregatedVersion::V2Beta1] {
        discovery::aggregated(catalog, AggregatedRoot::Groups, version);
    }
    let parsed = || definitions::for_version(KubernetesVersion::V1_34).parsed();
    assert_eq!(parsed(), 0, "discovery parses no schema");

    let containers = catalog
        .schema("", "v1", "Pod")
        .and_then(|pod| pod.property("spec")?.property("containers"));
    assert!(containers.is_some());
    assert_eq!(parsed(), 2, "a lookup parses only the definitions on its path");

    let hashes = openapi::paths(catalog).into_iter().map(|path| {
        let hash = openapi::hash(&openapi::document(catalog, &path, &Descriptions::new()).expect("a document"));
        (path, hash)
    });
    let index = openapi::index(hashes);
    let swagger = openapi::swagger(catalog, &Descriptions::new());
    assert_eq!(parsed(), definitions::for_version(KubernetesVersion::V1_34).len());
    assert!(
        index.len() < 16 << 10 && swagger.len() < 4 << 20,
        "{} and {} bytes",
        index.len(),
        swagger.len()
    );
    let sizes = openapi::paths(catalog)
        .into_iter()
        .filter_map(|path| Some(openapi::document(catalog, &path, &Descriptions::new())?.len()));
    assert!(sizes.max() < Some(2 << 20));
    let unused = definitions::for_version(KubernetesVersion::V1_36);
    assert_eq!(unused.parsed(), 0, "other versions stay unparsed");
}
