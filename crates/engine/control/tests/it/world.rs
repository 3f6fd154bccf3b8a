//! In-process test cluster that runs only this crate's controllers. The sibling crates have their own tests.

pub use engenho_control::runtime::testing::{ROOT_CA, Term, World, condition, member, until};
use engenho_control::{Controllers, Settings};

/// Starts the controllers.
pub trait Start {
    /// Starts the controllers for one term.
    fn start(&self, term: u64) -> Term;
}

impl Start for World {
    fn start(&self, term: u64) -> Term {
        let settings = Settings {
            features: self.api.options().features,
            without_controllers: true,
            without_scheduler: true,
            ..Settings::default()
        };
        self.run(term, |manager| drop(Controllers::add(manager, &settings)))
    }
}
