//! Table rows of built-in kinds as JSON text. The cells are cached, and the row's object is a slice of the stored one.

use bytes::Bytes;
use engenho_catalog::table::{Column, columns_for_version};
use serde_json::Value;

use super::{Include, Row, age, column, include, is_pod, pod, storage};
use crate::base::projection::Projection;
use crate::base::{object, times};
use crate::cache::encodings::EncodedRow;
use crate::context::Context;
use crate::handlers::item::Item;
use crate::protocol::segments::Segments;
use crate::protocol::status::Status;
use crate::storage::{parse_stored, undecodable};

/// Writes the rows of one Table.
pub(crate) struct RowEncoder<'a> {
    context: &'a Context,
    /// The version of `meta.k8s.io`.
    version: &'static str,
    include: Include,
    columns: Vec<Column>,
    pod_fields: Option<Projection>,
    default_class: Option<String>,
    now_ms: u64,
}

impl<'a> RowEncoder<'a> {
    pub(crate) fn new(context: &'a Context, version: &'static str) -> Result<Self, Status> {
        let resource = &context.resource;
        Ok(Self {
            context,
            version,
            include: include(context)?,
            columns: columns_for_version(
                context.features().version(),
                &resource.group,
                &resource.version,
                &resource.plural,
            ),
            pod_fields: is_pod(resource).then(|| Projection::of(pod::FIELDS)),
            default_class: storage::effective_default(context)?,
            now_ms: context.server.deps.clock.unix_ms(),
        })
    }

    /// Returns the `columnDefinitions`.
    pub(crate) fn definitions(&self) -> Value {
        self.columns.iter().map(column).collect()
    }

    pub(crate) fn write(&self, item: &Item, body: &mut Segments) -> Result<(), Status> {
        let cache = &self.context.server.encodings.rows;
        // Which StorageClass is the default depends on the others, so its row is not cached.
        let version = item.version.as_ref().filter(|_| self.default_class.is_none());
        let row = match version.and_then(|version| cache.get(version)) {
            Some(row) => row,
            None => {
                let (row, is_lasting) = self.encode(&item.bytes)?;
                if let Some(version) = version.filter(|_| is_lasting) {
                    cache.insert(version, row.clone());
                }
                row
            }
        };
        match row.age {
            Some((at, created_ms)) => {
                body.write(&row.json[..at]);
                body.write(age::between(created_ms, self.now_ms));
                body.write(&row.json[at..]);
            }
            None => body.write(&row.json),
        }
        body.write(r#","object":"#);
        match self.include {
            Include::None => body.write("null"),
            Include::Metadata => write_metadata_only(item.bytes.slice(row.metadata), self.version, body),
            Include::Object => body.share(item.bytes.clone()),
        }
        body.write("}");
        Ok(())
    }

    /// Returns the row, and whether it stays correct as time passes.
    fn encode(&self, stored: &[u8]) -> Result<(EncodedRow, bool), Status> {
        let metadata = object::metadata_range(stored).map_err(undecodable)?;
        let object = match &self.pod_fields {
            Some(fields) => fields.decode(stored).map_err(undecodable)?,
            None => parse_stored(&object::without_managed_fields(stored))?,
        };
        let mut row = Row::new(&object, self.now_ms, self.context.features().version());
        row.default_class = self.default_class.as_deref();
        let cells = row.cells(&self.context.resource, &self.columns);
        let created_ms = times::parse(object::creation_timestamp(&object)).filter(|_| row.has_age.get());
        let (mut json, mut age) = (br#"{"cells":["#.to_vec(), None);
        for (at, (column, cell)) in self.columns.iter().zip(&cells).enumerate() {
            if at > 0 {
                json.push(b',');
            }
            match created_ms {
                Some(created_ms) if &*column.name == "Age" && *cell == age::between(created_ms, self.now_ms) => {
                    age = Some((json.len() + 1, created_ms));
                    json.extend_from_slice(b"\"\"");
                }
                _ => serde_json::to_writer(&mut json, cell).map_err(Status::internal)?,
            }
        }
        json.push(b']');
        if let Some(conditions) = self.pod_fields.as_ref().and_then(|_| pod::conditions(&object)) {
            json.extend_from_slice(format!(r#","conditions":{conditions}"#).as_bytes());
        }
        let encoded = EncodedRow {
            json: Bytes::copy_from_slice(&json),
            age,
            metadata,
        };
        Ok((encoded, row.relative_times.get() == usize::from(age.is_some())))
    }
}

/// Writes a PartialObjectMetadata around encoded `metadata`.
pub(crate) fn write_metadata_only(metadata: Bytes, version: &str, body: &mut Segments) {
    body.write(r#"{"kind":"PartialObjectMetadata","apiVersion":"meta.k8s.io/"#);
    body.write(version);
    body.write(r#"","metadata":"#);
    body.share(metadata);
    body.write("}");
}
