//! In-process test cluster that runs only this crate's controllers. The sibling crates have their own tests.

use engenho_control::{Controllers, Settings};
pub(crate) use engenho_controller_testing::{ROOT_CA, Term, World, condition, member, until};
use engenho_store::{Op, Txn};

/// Stores a value, bypassing the API server.
pub(crate) async fn put(world: &World, key: &str, value: &str) {
    let txn = Txn {
        success: vec![Op::put(key.to_owned(), value.to_owned())],
        ..Txn::default()
    };
    let deadline = std::time::Duration::from_secs(5);
    world.store.txn(txn, None, deadline).await.unwrap();
}

/// Starts the controllers.
pub(crate) trait Start {
    /// Starts the controllers for one term.
    fn start(&self, term: u64) -> Term;
}

impl Start for World {
    fn start(&self, term: u64) -> Term {
        let settings = Settings {
            without_controllers: true,
            without_scheduler: true,
            ..Settings::default()
        };
        self.run(term, |manager| drop(Controllers::add(manager, &settings)))
    }
}
