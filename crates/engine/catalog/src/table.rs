//! Table column definitions (`meta.k8s.io/v1 Table`) of built-in resources, as printed by `kubectl get`.

use engenho_features::KubernetesVersion;

use crate::Str;
use crate::embedded::{PerVersion, slot};

static TABLES: PerVersion<&str> = crate::include_tables!("../data", "columns.txt");

/// A Table column definition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Column {
    pub name: Str,
    /// `string`, `integer`, `number`, `boolean` or `date`.
    pub ty: Str,
    /// `name` for the column that identifies the object, else empty for built-in resources.
    pub format: Str,
    /// Columns with priority 0 are always shown; those with 1 only with `-o wide`.
    pub priority: i32,
    /// The field whose description the column uses, such as `api.core.v1.Event.reason`: a definition name without
    /// [`FIELD_PREFIX`], then a property. Empty if upstream's column has its own description.
    pub field: Str,
}

/// Common prefix of the names of all built-in definitions.
pub const FIELD_PREFIX: &str = "io.k8s.";
/// Placeholder in the table for a column without a field.
const NO_FIELD: &str = "-";

/// Returns the columns of a resource, or [`default_columns`] if it has none.
pub fn columns_for_version(kubernetes: KubernetesVersion, group: &str, version: &str, plural: &str) -> Vec<Column> {
    let head = format!("{} {plural}", crate::resource::api_version(group, version));
    let mut lines = TABLES[slot(kubernetes)]
        .lines()
        .skip_while(|line| *line != head)
        .skip(1);
    let columns: Vec<Column> = lines
        .by_ref()
        .map_while(|line| line.strip_prefix("  "))
        .filter_map(column)
        .collect();
    if columns.is_empty() { default_columns() } else { columns }
}

/// Returns the columns of a resource without a printer: name and creation time.
pub fn default_columns() -> Vec<Column> {
    let about = |field: &str| format!("apimachinery.pkg.apis.meta.v1.ObjectMeta.{field}").into();
    [
        ("Name", "string", "name", "name"),
        ("Created At", "date", "", "creationTimestamp"),
    ]
    .map(|(name, ty, format, field)| Column {
        name: name.into(),
        ty: ty.into(),
        format: format.into(),
        priority: 0,
        field: about(field),
    })
    .into()
}

/// Iterates over the fields of all columns, with duplicates.
pub fn fields_for_version(kubernetes: KubernetesVersion) -> impl Iterator<Item = &'static str> {
    let columns = TABLES[slot(kubernetes)]
        .lines()
        .filter_map(|line| line.strip_prefix("  "));
    columns
        .filter_map(|line| line.split(' ').nth(2))
        .filter(|field| *field != NO_FIELD)
}

fn column(line: &'static str) -> Option<Column> {
    let mut parts = line.splitn(4, ' ');
    let kind = parts.next()?;
    let (ty, format) = kind.split_once('/').unwrap_or((kind, ""));
    let priority = parts.next()?.parse().ok()?;
    let field = parts.next()?;
    Some(Column {
        name: parts.next()?.into(),
        ty: ty.into(),
        format: format.into(),
        priority,
        field: if field == NO_FIELD { "" } else { field }.into(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Catalog, Verb};

    #[test]
    fn every_listable_resource_has_columns_and_starts_with_its_name() {
        for &kubernetes in KubernetesVersion::KNOWN {
            for resource in Catalog::for_version(kubernetes)
                .resources()
                .filter(|resource| resource.verbs.contains(Verb::List))
            {
                let head = format!("\n{} {}\n", resource.api_version(), resource.plural);
                assert!(
                    TABLES[slot(kubernetes)].contains(&head),
                    "no columns for {}",
                    head.trim()
                );
                let columns = columns_for_version(kubernetes, &resource.group, &resource.version, &resource.plural);
                let expected = match resource.plural.as_ref() {
                    "events" => "Last Seen",
                    _ => "Name",
                };
                assert_eq!(columns[0].name, expected, "{}", resource.plural);
            }
        }
    }

    #[test]
    fn pods_have_wide_columns_and_unknown_resources_the_defaults() {
        let pods = columns_for_version(KubernetesVersion::V1_34, "", "v1", "pods");
        let wide: Vec<_> = pods
            .iter()
            .filter(|column| column.priority == 1)
            .map(|column| &*column.name)
            .collect();
        assert_eq!(wide, ["IP", "Node", "Nominated Node", "Readiness Gates"]);
        assert_eq!(
            columns_for_version(KubernetesVersion::V1_34, "example.com", "v1", "widgets"),
            default_columns()
        );
    }
}
