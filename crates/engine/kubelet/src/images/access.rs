//! Access to the image store's private images: those that were pulled with a pod's credentials, and those of unknown
//! origin. A namespace needs a grant, or must show once that the registry lets it pull the image.

use std::sync::Arc;

use engenho_apimachinery::pod_grants;
use engenho_content::{ContentError, Credentials, Digest, Image, Images};
use engenho_cri::{Runtime, v1};
use engenho_podspec::ContainerRecord;
use k8s_openapi::api::core::v1::Secret;

use super::name::{self, ImageName};
use super::{ImageError, ImageManager, ImageRequest, ImageStoreLookup};
use crate::api_objects::ApiObjects;

impl ImageManager {
    /// Fails unless the pod may use the image that [`ImageManager::ensure`] has returned. The check goes by the image's
    /// ID, however the pod has named it. `secrets` is awaited only if the registry must be asked.
    pub(crate) async fn check_access(
        &self,
        request: &ImageRequest<'_>,
        id: &str,
        objects: &ApiObjects,
        secrets: impl Future<Output = Vec<Arc<Secret>>> + Send,
    ) -> Result<(), ImageError> {
        let namespace = request.pod.metadata.namespace.as_deref().unwrap_or_default();
        let Some(store) = (self.store)() else {
            return Ok(());
        };
        let Some(image) = store.find(id).filter(|image| !image.admits(namespace)) else {
            return Ok(());
        };
        let refuse = |reason: &'static str, cause: &str| {
            let message = format!(
                "Image {:?} is private ({cause}): give the pod a pull secret for it, or have an administrator add its \
                 repository to the annotation {} of the namespace",
                request.image,
                pod_grants::IMAGES
            );
            self.missing(request, "Failed", reason, message)
        };
        let named = name::parse(request.image).map_err(|error| refuse("InvalidImageName", &error))?;
        let verifier = self.verifier.as_ref().filter(|_| !image.restricted);
        if verifier.is_some_and(|verifier| verifier.decides(&named, id)) {
            return Ok(());
        }
        let granted = objects.annotation(namespace, pod_grants::IMAGES).await;
        if granted.is_ok_and(|list| is_listed(&list, image.names.iter().chain(&image.digests))) {
            return Ok(());
        }
        if request.policy == Some("Never") {
            return Err(refuse(
                "ErrImageNeverPull",
                "the pull policy Never forbids asking its registry",
            ));
        }
        let checked = self.ask_registry(&store, &image, &named, &secrets.await).await;
        checked.map_err(|error| refuse("ErrImagePull", &error.to_string()))?;
        admit(&store, image.id.clone(), namespace.to_owned()).await;
        Ok(())
    }

    /// Tries each credential in turn, or none if there is none.
    async fn ask_registry(
        &self,
        store: &Images,
        image: &Image,
        named: &ImageName,
        secrets: &[Arc<Secret>],
    ) -> Result<(), ContentError> {
        let mut auths = self.keyring.lookup(secrets, &named.registry, &named.repository).await;
        let last = auths.pop().unwrap_or_default();
        for auth in auths {
            if check(store, image, named, auth).await.is_ok() {
                return Ok(());
            }
        }
        check(store, image, named, last).await
    }
}

async fn check(store: &Images, image: &Image, named: &ImageName, auth: v1::AuthConfig) -> Result<(), ContentError> {
    let credentials = Credentials::from_auth_config(
        &auth.username,
        &auth.password,
        &auth.auth,
        &auth.identity_token,
        &auth.registry_token,
    );
    store.check_pull_right(image, &named.image, credentials?).await
}

/// Returns whether a value of [`pod_grants::IMAGES`] has the repository of one of an image's references.
fn is_listed<'a>(list: &str, references: impl Iterator<Item = &'a String>) -> bool {
    let repository = |reference: &str| name::parse(reference).ok().map(|named| named.qualified());
    let own = Vec::from_iter(references.filter_map(|reference| repository(reference)));
    let mut entries = list.split(',').map(str::trim);
    entries.any(|entry| entry == "*" || repository(entry).is_some_and(|listed| own.contains(&listed)))
}

/// After a failure, the registry is asked again at the next start.
async fn admit(store: &Images, id: Digest, namespace: String) {
    if let Err(error) = store.admit(id, namespace).await {
        tracing::warn!(%error, "failed to record that a namespace may use a private image");
    }
}

/// Gives each private image that has no namespaces, as those of earlier releases, the namespaces of its containers.
pub(crate) async fn admit_present_users(runtime: &dyn Runtime, store: &ImageStoreLookup) {
    let is_unclaimed = |image: &Arc<Image>| !image.is_open() && !image.restricted && image.namespaces.is_empty();
    let Some(store) = store().filter(|store| store.list().iter().any(is_unclaimed)) else {
        return;
    };
    let containers = match runtime.list_containers(None).await {
        Ok(containers) => containers,
        Err(error) => return tracing::warn!(%error, "failed to list the containers of private images"),
    };
    let users = Vec::from_iter(containers.iter().filter_map(|container| {
        let image = store.find(&container.image_id);
        let image = image
            .or_else(|| store.find(&container.image_ref))
            .filter(is_unclaimed)?;
        let record = ContainerRecord::read(&container.labels, &container.annotations);
        Some((image.id.clone(), record.pod_namespace))
    }));
    for (id, namespace) in users {
        admit(&store, id, namespace).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn grant_matches_whole_repositories(path in "[a-z]{2,5}", others in "( ?[a-z/:*]{0,3}\\.,){0,3}") {
            let references = [format!("docker.io/library/{path}:1"), format!("r.example/{path}:1")];
            let lists = |entry: &str| is_listed(&format!("{others} {entry}"), references.iter());
            assert!(lists("*") && lists(&path) && lists(&format!("r.example/{path}")));
            assert!(!lists("") && !lists("r.example") && !lists(&format!("r.example/{path}x")));
        }
    }
}
