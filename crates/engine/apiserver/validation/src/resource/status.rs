//! Validation of ResourceClaim status updates: the allocation, its consumers, and the device status that drivers
//! report.

use std::collections::{BTreeMap, BTreeSet};

use engenho_apimachinery::json::{given, items, same, text};
use engenho_features::Features;
use serde_json::Value;

use super::capacity::share_id;
use super::common::{
    CONFIGS_MAX, REQUESTS_MAX, binding_conditions, configuration, each, each_once, pool_name, raw_object,
    request_names, request_reference, request_references,
};
use super::shapes::ALLOCATION;
use crate::core::pod::scheduling::node_selector;
use crate::gojson::{self, Shape};
use crate::labels::check;
use crate::names::dns_label;
use crate::scalars::addresses::parse_legacy_cidr;
use crate::shared::{self, Errors, driver_name};
use crate::versions::since_1_36;
use crate::{FieldError, Path};

const RESERVED_MAX: usize = 256;
const CONDITIONS_MAX: usize = 8;
const DATA_BYTES_MAX: usize = 10 * 1024;
const IPS_MAX: usize = 16;
const INTERFACE_BYTES_MAX: usize = 256;
const HARDWARE_BYTES_MAX: usize = 128;
const DEVICE_ID: Shape = Shape::Struct(&[
    ("Driver", "driver", Shape::Text),
    ("Pool", "pool", Shape::Text),
    ("Device", "device", Shape::Text),
    ("ShareID", "shareID", Shape::Text),
]);

type Names<'a> = BTreeMap<&'a str, BTreeSet<&'a str>>;

/// Validates a status update.
pub(super) fn update(new: &Value, old: &Value, features: Features) -> Errors {
    let (status, before) = (&new["status"], &old["status"]);
    let path = Path::Root.child("status");
    let reserved = path.child("reservedFor");
    let mut errors = each_once(
        features,
        &status["reservedFor"],
        RESERVED_MAX,
        "uid",
        &reserved,
        |consumer, at| {
            let missing = ["resource", "name", "uid"]
                .into_iter()
                .filter(|key| text(&consumer[*key]).is_empty());
            missing.map(|key| FieldError::required(at.child(key), "")).collect()
        },
    );
    let allocation = &status["allocation"];
    errors.extend(devices(status, &path.child("devices"), features));
    if !items(&status["reservedFor"]).is_empty() {
        if !given(allocation) {
            let detail = "may not be specified when `allocated` is not set";
            errors.push(FieldError::forbidden(reserved, detail));
        } else if given(&new["metadata"]["deletionTimestamp"]) {
            let known = items(&before["reservedFor"]);
            if items(&status["reservedFor"]).iter().any(|one| !known.contains(one)) {
                let detail =
                    "new entries may not be added while `deallocationRequested` or `deletionTimestamp` are set";
                errors.push(FieldError::forbidden(reserved, detail));
            }
        }
    }
    let at = path.child("allocation");
    if given(&before["allocation"]) && given(allocation) {
        if !same(allocation, &before["allocation"]) {
            errors.push(gojson::invalid(at, &ALLOCATION, allocation, "field is immutable"));
        }
    } else if given(allocation) {
        errors.extend(allocated(
            allocation,
            &request_names(&new["spec"]["devices"]),
            &at,
            features,
        ));
    }
    errors
}

fn allocated(allocation: &Value, names: &Names<'_>, path: &Path<'_>, features: Features) -> Errors {
    let above = path.child("devices");
    let devices = &allocation["devices"];
    let mut errors = each(
        features,
        &devices["results"],
        REQUESTS_MAX,
        &above.child("results"),
        |result, at| {
            let mut errors = request_reference(text(&result["request"]), names, &at.child("request"));
            errors.extend(device_name(result, at, features));
            errors.extend(binding_conditions(result, at, features));
            errors.extend(share_id(&result["shareID"], &at.child("shareID")));
            errors
        },
    );
    let configs = above.child("config");
    errors.extend(each(
        features,
        &devices["config"],
        2 * CONFIGS_MAX,
        &configs,
        |config, at| {
            let sources = ["FromClaim", "FromClass"];
            let field = at.child("source");
            let mut errors = match text(&config["source"]) {
                "" => vec![FieldError::required(field, "")],
                source if !sources.contains(&source) => vec![FieldError::not_supported(field, source, &sources)],
                _ => Errors::new(),
            };
            errors.extend(request_references(
                &config["requests"],
                names,
                &at.child("requests"),
                features,
            ));
            errors.extend(configuration(config, false, at, features));
            errors
        },
    ));
    if given(&allocation["nodeSelector"]) {
        let at = path.child("nodeSelector");
        let rule = |errors: &mut _| node_selector(&allocation["nodeSelector"], false, &at, errors);
        errors.extend(crate::errors::Errors::with(features, rule));
    }
    errors
}

fn device_name(device: &Value, path: &Path<'_>, features: Features) -> Errors {
    let mut errors = driver_name(text(&device["driver"]), &path.child("driver"), features);
    errors.extend(pool_name(text(&device["pool"]), &path.child("pool")));
    errors.extend(check(dns_label, text(&device["device"]), &path.child("device")));
    errors
}

/// Returns the cluster-wide ID of a device or of one share of it.
fn identity(device: &Value) -> [&str; 4] {
    ["driver", "pool", "device", "shareID"].map(|key| text(&device[key]))
}

fn devices(status: &Value, path: &Path<'_>, features: Features) -> Errors {
    let allocated: BTreeSet<[&str; 4]> = items(&status["allocation"]["devices"]["results"])
        .iter()
        .map(identity)
        .collect();
    let mut errors = each(features, &status["devices"], usize::MAX, path, |device, at| {
        let mut errors = device_name(device, at, features);
        errors.extend(share_id(&device["shareID"], &at.child("shareID")));
        let id = identity(device);
        if !allocated.contains(&id) {
            let detail = "must be an allocated device in the claim";
            errors.push(match since_1_36(features) {
                true => gojson::invalid(at, &DEVICE_ID, device, detail),
                false => FieldError::invalid(at, id[..3].join("/"), detail),
            });
        }
        errors.extend(device_status(device, at, features));
        errors
    });
    let mut seen = BTreeSet::new();
    for (i, device) in items(&status["devices"]).iter().enumerate() {
        let id = identity(device);
        if !seen.insert(id) {
            errors.push(match since_1_36(features) {
                true => FieldError::duplicate_printed(path.index(i), &gojson::text(&DEVICE_ID, device)),
                false => FieldError::duplicate(path.index(i).child("deviceID"), id[..3].join("/")),
            });
        }
    }
    errors
}

/// Validates the status that a driver reports for a device.
fn device_status(device: &Value, path: &Path<'_>, features: Features) -> Errors {
    let mut errors = Errors::new();
    let conditions = path.child("conditions");
    let count = items(&device["conditions"]).len();
    if count > CONDITIONS_MAX {
        errors.push(FieldError::too_many(conditions, count, CONDITIONS_MAX));
    }
    errors.extend(shared::conditions(&device["conditions"], &conditions));
    if given(&device["data"]) {
        errors.extend(raw_object(&device["data"], DATA_BYTES_MAX, &path.child("data")));
    }
    let network = &device["networkData"];
    let at = path.child("networkData");
    for (key, max) in [
        ("interfaceName", INTERFACE_BYTES_MAX),
        ("hardwareAddress", HARDWARE_BYTES_MAX),
    ] {
        if text(&network[key]).len() > max {
            errors.push(FieldError::too_long(at.child(key), max));
        }
    }
    errors.extend(each_once(
        features,
        &network["ips"],
        IPS_MAX,
        "",
        &at.child("ips"),
        |address, at| interface_address(text(address), at),
    ));
    errors
}

/// Validates an interface address in canonical CIDR notation.
fn interface_address(text: &str, path: &Path<'_>) -> Errors {
    let Some((address, length)) = parse_legacy_cidr(text) else {
        let detail = "must be a valid address in CIDR form, (e.g. 10.9.8.7/24 or 2001:db8::1/64)";
        return vec![FieldError::invalid(path, text, detail)];
    };
    match format!("{address}/{length}") {
        canonical if canonical == text => Errors::new(),
        canonical => {
            let detail = format!("must be in canonical form ({canonical:?})");
            vec![FieldError::invalid(path, text, &detail)]
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn claim(status: Value) -> Value {
        json!({"spec": {"devices": {"requests": [{"name": "r"}]}}, "status": status})
    }

    fn allocation(device: &str) -> Value {
        let result = json!({"request": "r", "driver": "d.example.com", "pool": "p", "device": device});
        json!({"devices": {"results": [result]}})
    }

    #[test]
    fn allocation_is_immutable() {
        let none = claim(json!({}));
        let one = claim(json!({"allocation": allocation("a")}));
        assert_eq!(update(&one, &none, Features::V1_34), []);
        assert_eq!(
            update(&claim(json!({"allocation": allocation("b")})), &one, Features::V1_34).len(),
            1
        );
    }

    #[test]
    fn reservation_and_device_status_require_allocation() {
        let consumer = json!({"resource": "pods", "name": "n", "uid": "u"});
        assert_eq!(
            update(&claim(json!({"reservedFor": [consumer]})), &json!({}), Features::V1_34).len(),
            1
        );
        let device = json!({"driver": "d.example.com", "pool": "p", "device": "z"});
        let reported = claim(json!({"allocation": allocation("a"), "devices": [device]}));
        assert_eq!(update(&reported, &reported, Features::V1_34).len(), 1);
    }
}
