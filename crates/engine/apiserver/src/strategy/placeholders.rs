//! Placeholder CRDs: those of Gateway API that engenho has installed, and that nobody has changed.
//!
//! Charts and manifests bring their own, and expect a cluster without them. A placeholder therefore gives way:
//!
//! | request | result |
//! |---|---|
//! | server-side apply | replaces it, without conflicts |
//! | create | replaces it, if it has no objects |
//! | Helm's get | 404 if it has no objects, because Helm refuses to adopt an object that exists |
//! | any change of the spec | ends the placeholder, and forgets its stored versions if it has no objects |
//!
//! Helm must not adopt a CRD with objects unasked, because `helm uninstall` would delete them.

use engenho_apimachinery::json::text;
use engenho_apimachinery::storage_key;
use serde_json::{Value, json};

use crate::base::object;
use crate::context::Context;
use crate::protocol::status::Status;
use crate::storage::parse_stored;

const GROUP: &str = "gateway.networking.k8s.io";
/// The installer's annotation: its revision, a space, and the bundle version.
const MARK: &str = "engenho.io/bundled";

/// Returns whether the request is for a CRD that may be a placeholder.
pub(crate) fn applies(context: &Context, name: &str) -> bool {
    context.resource.group == "apiextensions.k8s.io"
        && context.info.subresource.is_empty()
        && name.split_once('.').is_some_and(|(_, group)| group == GROUP)
}

/// Earlier releases left the mark on a CRD that a client-side apply or Helm had changed.
pub(crate) fn is_placeholder(context: &Context, crd: &Value) -> bool {
    let annotation = |name| object::annotation(crd, name);
    applies(context, object::name(crd))
        && annotation(MARK)
            .and_then(|mark| mark.split_once(' '))
            .is_some_and(|(_, bundle)| annotation("gateway.networking.k8s.io/bundle-version") == Some(bundle))
        && annotation("gateway.networking.k8s.io/channel") == Some("standard")
        && annotation("kubectl.kubernetes.io/last-applied-configuration").is_none()
        && object::label(crd, "app.kubernetes.io/managed-by").is_none()
        && !object::is_terminating(crd)
}

/// Returns whether a CRD has objects besides the GatewayClass that is installed with it.
fn has_objects(context: &Context, crd: &Value) -> Result<bool, Status> {
    let prefix = storage_key::resource(GROUP, text(&crd["spec"]["names"]["plural"]));
    let own = storage_key::object(GROUP, "gatewayclasses", None, "engenho");
    let stored = context.storage().list(&prefix)?.kvs;
    Ok(stored.iter().any(|kv| kv.key[..] != *own.as_bytes()))
}

/// Returns whether the name belongs to a placeholder without objects.
pub(crate) fn is_vacant(context: &Context, name: &str) -> Result<bool, Status> {
    if !applies(context, name) {
        return Ok(false);
    }
    let Some(stored) = context.storage().get(&context.key(name))? else {
        return Ok(false);
    };
    let crd = parse_stored(&stored.bytes)?;
    Ok(is_placeholder(context, &crd) && !has_objects(context, &crd)?)
}

/// Returns whether a get must not find the object. Programs that embed Helm have its name in their own.
pub(crate) fn is_hidden(context: &Context, name: &str) -> Result<bool, Status> {
    let is_helm = || {
        let agent = context.headers.get(http::header::USER_AGENT);
        let program = agent.and_then(|agent| agent.to_str().ok()?.split('/').next());
        program.is_some_and(|program| program.to_ascii_lowercase().contains("helm"))
    };
    Ok(applies(context, name) && is_helm() && is_vacant(context, name)?)
}

/// Returns whether an applied configuration is a whole CRD that takes the place of a placeholder.
pub(crate) fn gives_way(context: &Context, live: &Value, config: &Value) -> bool {
    is_placeholder(context, live) && config["spec"]["versions"].is_array() && object::annotation(config, MARK).is_none()
}

/// Turns a CRD that was built as a new object into an update of the placeholder.
pub(crate) fn succeed(live: &Value, mut new: Value) -> Value {
    if object::resource_version(&new).is_empty() {
        object::set_meta(&mut new, "resourceVersion", object::resource_version(live));
    }
    new
}

/// Ends a placeholder whose spec an update changes, unless that is the installer's, which sets a new mark.
pub(crate) fn hand_over(context: &Context, new: &mut Value, old: &mut Value) -> Result<(), Status> {
    if !is_placeholder(context, old)
        || new["spec"] == old["spec"]
        || object::annotation(new, MARK).is_some_and(|mark| object::annotation(old, MARK) != Some(mark))
    {
        return Ok(());
    }
    if let Some(Value::Object(annotations)) = new.pointer_mut("/metadata/annotations") {
        annotations.remove(MARK);
    }
    if has_objects(context, old)? {
        context.warn(format!(
            "this replaces engenho's CRD {}, which has objects: they lose the fields that the new schema lacks",
            object::name(old)
        ));
    } else if let Some(stored) = old.pointer_mut("/status/storedVersions") {
        *stored = json!([]);
    }
    Ok(())
}
