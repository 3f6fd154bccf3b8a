//! `engenho envtest`.

use engenho_envtest::EnvtestArgs;

use super::{Invocation, Profile, Run, Scope};
use crate::output::CommandError;

impl Run for EnvtestArgs {
    fn profile(&self) -> Profile {
        Profile::new(Scope::Offline)
    }

    fn run(self, _: &Invocation) -> Result<(), CommandError> {
        engenho_envtest::assets::run(&self)
    }
}
