//! The archive of a chart, rebuilt from a record of its release. Pure.
//!
//! k3s serves its packaged charts itself, so an imported HelmChart may name one that exists nowhere else. Helm keeps the
//! whole chart in each record, except for subcharts.

use std::io;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use engenho_apimachinery::json::{items, text};
use flate2::Compression;
use flate2::write::GzEncoder;
use serde::Deserialize;
use serde_json::Value;

use crate::release;

#[derive(Deserialize)]
struct Release {
    chart: Value,
}

/// Returns the `.tgz` of the chart in a record, which is null if there is no release.
pub(crate) fn archive(record: &Value) -> Result<Vec<u8>, String> {
    let refusal = |cause: &str| {
        format!("the chart was a static file of k3s, and {cause}; set spec.repo and spec.chart, or spec.chartContent")
    };
    let release = release::decode(record).and_then(|json| serde_json::from_str::<Release>(&json).ok());
    let Some(Release { chart }) = release.filter(|release| release.chart["metadata"]["name"].is_string()) else {
        return Err(refusal("no release has a copy"));
    };
    if !items(&chart["metadata"]["dependencies"]).is_empty() {
        return Err(refusal("the copy in its release lacks the subcharts"));
    }
    pack(&chart).map_err(|error| refusal(&format!("the copy in its release is damaged ({error})")))
}

fn pack(chart: &Value) -> io::Result<Vec<u8>> {
    let mut tar = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
    let mut add = |name: &str, data: &[u8]| {
        let mut header = tar::Header::new_gnu();
        header.set_size(data.len() as u64);
        header.set_mode(0o644);
        tar.append_data(&mut header, format!("chart/{name}"), data)
    };
    let decode = |data: &Value| STANDARD.decode(text(data)).map_err(io::Error::other);
    // JSON is YAML.
    add("Chart.yaml", chart["metadata"].to_string().as_bytes())?;
    if chart["values"].is_object() {
        add("values.yaml", chart["values"].to_string().as_bytes())?;
    }
    if chart["schema"].is_string() {
        add("values.schema.json", &decode(&chart["schema"])?)?;
    }
    for file in items(&chart["templates"]).iter().chain(items(&chart["files"])) {
        add(text(&file["name"]), &decode(&file["data"])?)?;
    }
    tar.into_inner()?.finish()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::io::Read as _;

    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    fn record(chart: &Value) -> Value {
        let data = release::encode(json!({"chart": chart}).to_string().as_bytes(), true);
        json!({"kind": "Secret", "data": {"release": data}})
    }

    fn unpack(archive: &[u8]) -> BTreeMap<String, Vec<u8>> {
        let mut tar = tar::Archive::new(flate2::read::GzDecoder::new(archive));
        let entries = tar.entries().unwrap().map(|entry| {
            let (mut entry, mut data) = (entry.unwrap(), Vec::new());
            entry.read_to_end(&mut data).unwrap();
            (entry.path().unwrap().display().to_string(), data)
        });
        entries.collect()
    }

    proptest! {
        #[test]
        fn archive_has_the_files_of_the_record(name in "templates/[a-z]{1,150}", data: Vec<u8>) {
            let chart = json!({
                "metadata": {"name": "web"}, "values": {"a": null}, "schema": STANDARD.encode("{}"),
                "templates": [{"name": name, "data": STANDARD.encode(&data)}], "files": [{"name": "empty", "data": null}],
            });
            let expected = BTreeMap::from([
                ("chart/Chart.yaml".to_owned(), br#"{"name":"web"}"#.to_vec()),
                ("chart/values.yaml".to_owned(), br#"{"a":null}"#.to_vec()),
                ("chart/values.schema.json".to_owned(), b"{}".to_vec()),
                ("chart/empty".to_owned(), Vec::new()),
                (format!("chart/{name}"), data),
            ]);
            prop_assert_eq!(unpack(&archive(&record(&chart)).unwrap()), expected);
        }
    }

    #[test]
    fn incomplete_copy_is_refused() {
        let with_subchart = json!({"metadata": {"name": "web", "dependencies": [{"name": "db"}]}});
        let outside = json!({"metadata": {"name": "web"}, "files": [{"name": "../a"}]});
        for (record, cause) in [
            (Value::Null, "no release"),
            (record(&with_subchart), "subcharts"),
            (record(&outside), "damaged"),
        ] {
            assert!(archive(&record).unwrap_err().contains(cause), "{cause}");
        }
    }
}
