//! engenho's own kinds and their admission plugins, as extensions of the API server.

mod level;

use std::sync::Arc;

use engenho_apiserver::extension::Extensions;
use engenho_sekiban::{ImageAccess, ImageAdmission};
use revoada::Member;

use crate::{members, witnesses};

/// Returns the extensions of `member`'s API server.
pub fn all(member: &Member, images: Arc<dyn ImageAccess>) -> Extensions {
    Extensions {
        kinds: vec![
            include_str!("kinds.yaml"),
            engenho_sekiban::KINDS,
            engenho_tameshi::KINDS,
            engenho_cofre::KINDS,
            engenho_caixa::KINDS,
        ],
        admitters: vec![
            Arc::new(ImageAdmission::new(images)),
            Arc::new(engenho_cofre::SecretReferences),
            Arc::new(witnesses::WitnessValidation),
            Arc::new(engenho_caixa::Validation),
            // After the others, so that an invalid object changes nothing.
            Arc::new(level::RequiredLevel(member.clone())),
        ],
        handlers: vec![Arc::new(engenho_cofre::SecretReferences)],
        derived: Some(Arc::new(members::ClusterObjects(member.clone()))),
    }
}
