//! Tests of the desired state: after any sequence of claims, the table holds exactly the claimed objects.

use std::sync::Arc;

use engenho_nft::{Chain, Element, Field, Rule, Set, Value, Verdict};
use proptest::prelude::*;

use crate::counted_set::Key;
use crate::desired::{DesiredState, NftObject, Owner};
use crate::model::Model;

fn set() -> NftObject {
    NftObject::Set(Arc::new(Set::verdicts("map", &[Field::Port])))
}

fn counted_set() -> NftObject {
    NftObject::CountedSet(Arc::new(Set::new("roster", &[Field::Port])))
}

fn chain(name: u8) -> NftObject {
    let rule = Rule::new([engenho_nft::Expression::Verdict(Verdict::Drop)]);
    NftObject::Chain(Arc::new(Chain::new(format!("chain-{name}"), [rule]).stamped()))
}

/// Returns a verdict map element that goes to a chain.
fn element(key: u8, to: u8) -> NftObject {
    let verdict = Verdict::Goto(format!("chain-{to}").into());
    NftObject::Element(
        "map".into(),
        Arc::new(Element::new(Value::Port(key.into()).bytes()).with_verdict(verdict)),
    )
}

fn key(number: u8) -> Key {
    Key::new(&Value::Port(number.into()).bytes())
}

fn nft_objects(leads: &[(u8, u8)]) -> Vec<NftObject> {
    let leads = leads.iter().flat_map(|&(key, to)| [chain(to), element(key, to)]);
    [set()].into_iter().chain(leads).collect()
}

#[derive(Debug, Clone)]
enum Step {
    Claim(u8, Vec<(u8, u8)>),
    Add(u8),
    Remove(u8),
    Clear,
    /// Claims or releases the counted set.
    CountedSet(bool),
    Sync,
    Sweep,
    /// The table is deleted externally.
    Lost,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (0_u8..4, prop::collection::vec((0_u8..4, 0_u8..3), 0..4)).prop_map(|(owner, leads)| Step::Claim(owner, leads)),
        3 => (0_u8..4).prop_map(Step::Add),
        2 => (0_u8..4).prop_map(Step::Remove),
        1 => Just(Step::Clear),
        1 => any::<bool>().prop_map(Step::CountedSet),
        3 => Just(Step::Sync),
        1 => Just(Step::Sweep),
        1 => Just(Step::Lost),
    ]
}

proptest! {
    #[test]
    fn table_holds_exactly_the_claimed_objects(steps in prop::collection::vec(step(), 1..40)) {
        let (mut desired, mut model) = (DesiredState::default(), Model::default());
        let mut claims = [const { Vec::new() }; 4];
        let mut counts = [0_u8; 4];
        let mut with_counted_set = false;
        (0..4).for_each(|owner: u8| desired.claim(&Owner::from(owner.to_string()), 0, nft_objects(&[])));
        for step in steps {
            match step {
                Step::Claim(owner, leads) => {
                    desired.claim(&Owner::from(owner.to_string()), 0, nft_objects(&leads));
                    claims[usize::from(owner)] = leads;
                }
                Step::Add(number) => {
                    desired.add(&"roster".into(), key(number));
                    counts[usize::from(number)] += 1;
                }
                Step::Remove(number) if counts[usize::from(number)] > 0 => {
                    desired.remove(&"roster".into(), key(number));
                    counts[usize::from(number)] -= 1;
                }
                Step::Remove(_) => {}
                Step::Clear => {
                    desired.clear(&"roster".into());
                    counts = [0; 4];
                }
                Step::CountedSet(there) => {
                    desired.claim(&"roster".into(), 0, there.then(counted_set));
                    with_counted_set = there;
                }
                Step::Sync => {
                    model.sync(&mut desired);
                }
                Step::Sweep => {
                    model.sync(&mut desired);
                    // Unreferenced keys are deleted with their set.
                    if with_counted_set || counts == [0; 4] {
                        model.sweep(&mut desired);
                    }
                }
                Step::Lost => {
                    desired.forget();
                    model = Model::default();
                }
            }
        }
        model.sync(&mut desired);
        let keys: std::collections::BTreeSet<u8> = claims.iter().flatten().map(|&(key, _)| key).collect();
        prop_assert_eq!(model.elements("map"), keys.len());
        let wanted = counts.iter().filter(|&&count| count > 0).count();
        if with_counted_set {
            prop_assert_eq!(model.elements("roster"), wanted);
        }
        if with_counted_set || counts == [0; 4] {
            model.sweep(&mut desired);
            let (mut anew, mut expected) = (DesiredState::default(), Model::default());
            for (owner, leads) in claims.iter().enumerate() {
                anew.claim(&Owner::from(owner.to_string()), 0, nft_objects(leads));
            }
            if with_counted_set {
                anew.claim(&"roster".into(), 0, [counted_set()]);
                (0..4).filter(|&number| counts[usize::from(number)] > 0).for_each(|number| anew.add(&"roster".into(), key(number)));
            }
            expected.sync(&mut anew);
            prop_assert_eq!(model, expected);
        }
    }
}

#[test]
fn older_claim_wins_until_it_is_released() {
    let (mut desired, mut model) = (DesiredState::default(), Model::default());
    let (old, young) = (Owner::from("old"), Owner::from("young"));
    let claim = |desired: &mut DesiredState, owner, since, to| desired.claim(owner, since, nft_objects(&[(1, to)]));
    claim(&mut desired, &young, 20, 2);
    model.sync(&mut desired);
    claim(&mut desired, &old, 10, 1);
    let changes = model.sync(&mut desired);
    let [element] = changes.elements["map"].as_slice() else {
        panic!("{changes:?}")
    };
    assert_eq!(NftObject::Element("map".into(), element.clone()), self::element(1, 1));
    desired.claim(&old, 10, []);
    let changes = model.sync(&mut desired);
    assert_eq!(
        NftObject::Element("map".into(), changes.elements["map"][0].clone()),
        self::element(1, 2)
    );
    // The transaction holds only the changed element.
    assert_eq!(
        (changes.gone["map"].len(), changes.chains.len(), changes.sets.len()),
        (1, 0, 0)
    );
}
