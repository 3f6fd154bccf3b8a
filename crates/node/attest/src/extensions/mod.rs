//! engenho's own kinds and their admission plugins, as extensions of the API server.

mod host_peer;
mod level;
mod switches;

use std::sync::Arc;

use engenho_apiserver::extension::{Admitter, DerivedObjects, Extensions};
use engenho_sekiban::{ImageAccess, ImageAdmission};
use revoada::Member;

/// The kinds that expose the chain: Member, Block and ChainWitness. `engenho-attest` implements them.
pub(crate) struct ChainKinds {
    /// Their definitions, in the format of [`Extensions::kinds`].
    pub kinds: &'static str,
    /// Their admission plugin.
    pub admitter: Arc<dyn Admitter>,
    /// The source of Member and Block objects.
    pub derived: Arc<dyn DerivedObjects>,
}

/// Returns the extensions of `member`'s API server.
pub(crate) fn all(member: &Member, images: Arc<dyn ImageAccess>, chain: ChainKinds) -> Extensions {
    Extensions {
        kinds: vec![
            chain.kinds,
            engenho_sekiban::KINDS,
            engenho_tameshi::KINDS,
            engenho_cofre::KINDS,
            engenho_caixa::KINDS,
            engenho_helm::KINDS,
            engenho_snapshotter::KINDS,
            engenho_volume_api::KINDS,
        ],
        admitters: vec![
            Arc::new(ImageAdmission::new(images)),
            Arc::new(engenho_cofre::SecretReferences),
            chain.admitter,
            Arc::new(engenho_caixa::Validation),
            Arc::new(engenho_helm::Admission),
            Arc::new(engenho_provisioner::Admission),
            Arc::new(switches::CurrentLeaders(member.clone())),
            Arc::new(host_peer::HostPeer),
            Arc::new(level::BaseLevel(member.clone())),
        ],
        handlers: vec![Arc::new(engenho_cofre::SecretReferences)],
        derived: Some(chain.derived),
    }
}
