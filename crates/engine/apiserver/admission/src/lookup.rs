//! The interface through which admission plugins read other objects.

use std::sync::Arc;

use serde_json::Value;

/// Read access to the currently stored objects, in the API version that clients write.
pub trait Lookup {
    /// The error of a failed read.
    type Error;

    /// Returns one object. `namespace` is empty for cluster-scoped resources.
    ///
    /// # Errors
    /// The read failed, so it is unknown whether the object exists.
    fn get(&self, group: &str, plural: &str, namespace: &str, name: &str) -> Result<Option<Value>, Self::Error>;

    /// Returns all objects in a namespace, or all objects of a cluster-scoped resource.
    ///
    /// # Errors
    /// The read failed.
    fn list(&self, group: &str, plural: &str, namespace: &str) -> Result<Vec<Value>, Self::Error>;

    /// Like [`Lookup::get`], for an object that many requests read. It may lack `metadata.managedFields`.
    ///
    /// # Errors
    /// The read failed.
    fn get_shared(
        &self,
        group: &str,
        plural: &str,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Arc<Value>>, Self::Error> {
        Ok(self.get(group, plural, namespace, name)?.map(Arc::new))
    }

    /// Like [`Lookup::list`], for objects that many requests read. They may lack `metadata.managedFields`.
    ///
    /// # Errors
    /// The read failed.
    fn list_shared(&self, group: &str, plural: &str, namespace: &str) -> Result<Vec<Arc<Value>>, Self::Error> {
        Ok(self.list(group, plural, namespace)?.into_iter().map(Arc::new).collect())
    }

    /// Returns the labels of one object; null if it has none or does not exist.
    ///
    /// # Errors
    /// The read failed.
    fn labels(&self, group: &str, plural: &str, namespace: &str, name: &str) -> Result<Value, Self::Error> {
        let object = self.get_shared(group, plural, namespace, name)?;
        Ok(object.map_or(Value::Null, |object| object["metadata"]["labels"].clone()))
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use engenho_apimachinery::json::text;
    use engenho_features::Features;

    use super::*;
    use crate::{AdmissionError, FeatureGates, Operation, Request};

    /// A fake store of objects, by group and resource.
    #[derive(Default)]
    pub(crate) struct FakeStore(pub Vec<(&'static str, &'static str, Value)>);

    /// The error type of the fake store.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub(crate) struct Unreadable;

    impl FakeStore {
        pub(crate) fn of(objects: &[(&'static str, &'static str, Value)]) -> Self {
            Self(objects.to_vec())
        }
    }

    impl Lookup for FakeStore {
        type Error = Unreadable;

        fn get(&self, group: &str, plural: &str, namespace: &str, name: &str) -> Result<Option<Value>, Unreadable> {
            let all = self.list(group, plural, namespace)?;
            Ok(all.into_iter().find(|object| text(&object["metadata"]["name"]) == name))
        }

        fn list(&self, group: &str, plural: &str, namespace: &str) -> Result<Vec<Value>, Unreadable> {
            if plural == "unreadable" {
                return Err(Unreadable);
            }
            let of_kind = self.0.iter().filter(|(g, p, _)| *g == group && *p == plural);
            let here = of_kind.filter(|(_, _, object)| text(&object["metadata"]["namespace"]) == namespace);
            Ok(here.map(|(_, _, object)| object.clone()).collect())
        }
    }

    /// Returns a request by an ordinary user.
    pub(crate) fn request<'a>(operation: Operation, group: &'a str, resource: &'a str) -> Request<'a> {
        Request {
            operation,
            group,
            version: "v1",
            resource,
            subresource: "",
            namespace: "",
            name: "",
            user: "someone",
            groups: &[],
            dry_run: false,
            gates: FeatureGates::from(Features::V1_34),
        }
    }

    /// Returns a request for the pod `p` in the namespace `n`.
    pub(crate) fn pods<'a>(operation: Operation, subresource: &'a str) -> Request<'a> {
        Request {
            namespace: "n",
            name: "p",
            subresource,
            ..request(operation, "", "pods")
        }
    }

    /// Returns the message of a rejection, or an empty string if the request was admitted.
    pub(crate) fn rejection<T>(outcome: Result<T, AdmissionError<Unreadable>>) -> String {
        match outcome {
            Ok(_) => String::new(),
            Err(AdmissionError::Forbidden { message }) => message,
            Err(AdmissionError::NotFound { group, resource, name }) => format!("no {group}/{resource} {name}"),
            Err(AdmissionError::Lookup(Unreadable)) => "unreadable".to_owned(),
        }
    }
}
