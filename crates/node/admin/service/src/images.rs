//! The handlers of `engenho image` and `engenho binary`, and the guard of images' last copies before
//! `leave`, `expel` and `image rm`.

use std::sync::Arc;

use engenho_admin::Handlers;
use engenho_admin::api::{BinaryRow, Failure, ImagePeers, ImageRequest, ImageRow};
use engenho_admin::images::{CheckImageRemoval, FindImagePeers, ListBinaries, ListImages, WORK};
use engenho_member::api::member_name;
use engenho_survival::guard::check_images;
use revoada_core::MemberId;

use crate::{AdminService, failed, refused};

pub(crate) fn register(handlers: &mut Handlers<AdminService>) {
    handlers.add(AdminService::list_images);
    handlers.add(AdminService::list_binaries);
    handlers.add(AdminService::find_image_peers);
    handlers.add(AdminService::check_image_removal);
    handlers.add_stream(WORK, |service, request: ImageRequest| {
        engenho_images::admin::work(Arc::clone(&service.content), request)
    });
}

fn unchecked(error: impl std::fmt::Display) -> Failure {
    failed(format!(
        "failed to check for last copies of images: {error:#}; try again, or pass --force"
    ))
}

impl AdminService {
    /// Returns false if the member's images could not be checked.
    pub(crate) async fn guard_images(&self, id: MemberId) -> Result<bool, Failure> {
        // Without a quorum the workloads are unknown, and the removal fails with a better message.
        if !self.member.status().quorum {
            return Ok(false);
        }
        let Some(last) = self.content.last_copies_of(id).await.map_err(unchecked)? else {
            return Ok(false);
        };
        check_images(&member_name(&self.member, &id), &last, "remove the member anyway").map_err(refused)?;
        Ok(true)
    }

    async fn list_images(&self, _: ListImages) -> Result<Vec<ImageRow>, Failure> {
        engenho_images::admin::list(&self.content).await
    }

    async fn list_binaries(&self, _: ListBinaries) -> Result<Vec<BinaryRow>, Failure> {
        engenho_images::admin::binaries(&self.content).await
    }

    async fn find_image_peers(&self, FindImagePeers(name): FindImagePeers) -> Result<ImagePeers, Failure> {
        engenho_images::admin::peers(&self.content, &name).await
    }

    async fn check_image_removal(&self, CheckImageRemoval(name): CheckImageRemoval) -> Result<(), Failure> {
        let last = self.content.last_copies_in(&name).await.map_err(unchecked)?;
        check_images("this member", &last, "remove it with its second copies").map_err(refused)
    }
}
