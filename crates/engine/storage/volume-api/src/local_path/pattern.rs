//! The StorageClass parameter `pathPattern`: a Go template, of which only the access to fields is supported.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::{PATTERN, UNSAFE_PATTERN, normalize};

enum Part<'a> {
    Text(&'a str),
    Volume,
    Namespace,
    Name,
    Uid,
    Label(&'a str),
    Annotation(&'a str),
}

fn action(text: &str) -> Option<Part<'_>> {
    let (field, key) = match *Vec::from_iter(text.split_whitespace()).as_slice() {
        [".PVName"] => return Some(Part::Volume),
        [".PVC.Namespace"] => return Some(Part::Namespace),
        [".PVC.Name"] => return Some(Part::Name),
        [".PVC.UID"] => return Some(Part::Uid),
        [field] => field.rsplit_once('.')?,
        ["index", field, key] => (field, key.strip_prefix('"')?.strip_suffix('"')?),
        _ => return None,
    };
    match field {
        ".PVC.Labels" => Some(Part::Label(key)),
        ".PVC.Annotations" => Some(Part::Annotation(key)),
        _ => None,
    }
}

fn parse(pattern: &str) -> Result<Vec<Part<'_>>, String> {
    let unsupported = || {
        format!(
            "{PATTERN} {pattern:?} is not supported: use only .PVName, and the Name, Namespace, UID, Labels and \
             Annotations of .PVC"
        )
    };
    let (mut parts, mut rest) = (Vec::new(), pattern);
    while let Some((text, after)) = rest.split_once("{{") {
        let (inner, after) = after.split_once("}}").ok_or_else(unsupported)?;
        let (text, inner) = inner
            .strip_prefix("- ")
            .map_or((text, inner), |inner| (text.trim_end(), inner));
        let (inner, after) = inner
            .strip_suffix(" -")
            .map_or((inner, after), |inner| (inner, after.trim_start()));
        parts.extend([Part::Text(text), action(inner).ok_or_else(unsupported)?]);
        rest = after;
    }
    parts.push(Part::Text(rest));
    Ok(parts)
}

/// Checks the syntax of a pattern.
///
/// # Errors
/// It is malformed, or uses an unsupported part of Go's templates.
pub fn check_pattern(pattern: &str) -> Result<(), String> {
    parse(pattern).map(drop)
}

/// Returns the path of a claim's volume below its root, with a leading slash.
///
/// Each field yields exactly one part of a path. All volumes of a class therefore have the same depth, and none can be
/// reached through a symbolic link in another.
///
/// # Errors
/// The pattern is unsupported, a field is no file name, or the path leaves the root. Unless `is_unsafe`, also if a
/// label or an annotation chooses a directory outside `NAMESPACE/NAME`.
pub fn expand_pattern(pattern: &str, volume: &str, claim: &ObjectMeta, is_unsafe: bool) -> Result<String, String> {
    let (mut path, mut is_chosen) = (String::from("/"), false);
    let (namespace, name) = (claim.namespace.as_deref(), claim.name.as_deref());
    for part in parse(pattern)? {
        is_chosen |= matches!(part, Part::Label(_) | Part::Annotation(_));
        let value = match part {
            Part::Text(text) => {
                path.push_str(text);
                continue;
            }
            Part::Volume => Some(volume),
            Part::Namespace => namespace,
            Part::Name => name,
            Part::Uid => claim.uid.as_deref(),
            Part::Label(key) => claim.labels.as_ref().and_then(|all| Some(all.get(key)?.as_str())),
            Part::Annotation(key) => claim.annotations.as_ref().and_then(|all| Some(all.get(key)?.as_str())),
        };
        let is_name = |value: &&str| !value.is_empty() && !value.starts_with('.') && !value.contains(['/', '\0']);
        let missing = || format!("a field of the claim that {PATTERN} uses is missing, or is not a plain file name");
        path.push_str(value.filter(is_name).ok_or_else(missing)?);
    }
    let path = normalize(&path).ok_or_else(|| format!("{PATTERN} {pattern:?} names no directory below the root"))?;
    let own = format!("/{}/{}/", namespace.unwrap_or_default(), name.unwrap_or_default());
    if is_chosen && !is_unsafe && !path.starts_with(&own) {
        return Err(format!(
            "{PATTERN} lets a claim choose its directory: begin it with {{{{ .PVC.Namespace }}}}/{{{{ .PVC.Name }}}}/, \
             or set {UNSAFE_PATTERN}"
        ));
    }
    Ok(path)
}
