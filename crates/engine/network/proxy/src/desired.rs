//! Desired state of an nftables table, and its diff against the kernel's state.
//!
//! Each owner (a Service or a pod) claims objects of the table: chains, sets and elements. Several owners may claim the
//! same object, which exists while any of them does. The cost of one owner's change therefore depends only on its own
//! objects.
//!
//! **Names determine content.** A chain's rules and a set's type follow from its name, so neither changes while it
//! exists. Only the values of map elements change.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engenho_nft::{Batch, Chain, Element, ListedChain, ListedSet, Name, Set};

use crate::counted_set::{CountedKeys, Key};

/// The name of an object that makes claims, such as `default/web`.
pub(crate) type Owner = Arc<str>;

/// An object in an nftables table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum NftObject {
    /// A set or map whose elements are claimed separately, or are added dynamically by rules.
    Set(Arc<Set>),
    /// A set with fixed elements.
    Constant(Arc<Set>, Arc<[Element]>),
    /// A set whose keys are [reference-counted](DesiredState::add).
    CountedSet(Arc<Set>),
    /// A set left by an earlier run, whose elements have not been read.
    Left(Name),
    Chain(Arc<Chain>),
    /// An element of a set or map, which must be claimed too.
    Element(Name, Arc<Element>),
}

/// The identity of an object. A table holds at most one object per key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ObjectKey {
    Set(Name),
    Chain(Name),
    Element(Name, ByKey),
}

/// An element that is ordered and compared by its key only.
#[derive(Debug, Clone)]
pub(crate) struct ByKey(Arc<Element>);

impl Ord for ByKey {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.key.cmp(&other.0.key)
    }
}

impl PartialOrd for ByKey {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for ByKey {
    fn eq(&self, other: &Self) -> bool {
        self.0.key == other.0.key
    }
}

impl Eq for ByKey {}

impl NftObject {
    /// Returns the object's identity.
    pub(crate) fn object_key(&self) -> ObjectKey {
        match self {
            Self::Set(set) | Self::Constant(set, _) | Self::CountedSet(set) => ObjectKey::Set(set.name.clone()),
            Self::Left(name) => ObjectKey::Set(name.clone()),
            Self::Chain(chain) => ObjectKey::Chain(chain.name.clone()),
            Self::Element(set, element) => ObjectKey::Element(set.clone(), ByKey(element.clone())),
        }
    }

    /// Returns whether two objects with the same key are interchangeable.
    fn is(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Element(_, one), Self::Element(_, other)) => one == other,
            // The name determines the rules, but another release may have generated different ones.
            (Self::Chain(one), Self::Chain(other)) => one.comment == other.comment,
            _ => true,
        }
    }
}

/// Changes to a table, in the order in which they are applied.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Changes {
    /// Elements to delete, by set. An element whose value changes is deleted and added.
    pub gone: BTreeMap<Name, Vec<Arc<Element>>>,
    pub sets: Vec<(Arc<Set>, Option<Arc<[Element]>>)>,
    pub chains: Vec<Arc<Chain>>,
    /// Names of the `chains` that already exist with different rules.
    pub rewritten: BTreeSet<Name>,
    pub elements: BTreeMap<Name, Vec<Arc<Element>>>,
}

impl Changes {
    /// Returns whether there are no changes.
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the sets and maps that gain a key, unless it only moves there from another.
    pub(crate) fn grown(&self) -> impl Iterator<Item = &Name> {
        let gone: BTreeSet<&[u8]> = self.gone.values().flatten().map(|element| &*element.key).collect();
        let gains = move |(_, new): &(&Name, &Vec<Arc<Element>>)| new.iter().any(|it| !gone.contains(&*it.key));
        self.elements.iter().filter(gains).map(|(set, _)| set)
    }

    /// Adds the changes to a batch.
    pub(crate) fn write(&self, batch: &mut Batch) {
        for (set, elements) in &self.gone {
            batch.delete_elements(set, elements.iter().map(Arc::as_ref));
        }
        for (set, constant) in &self.sets {
            batch.add_set(set);
            batch.add_elements(&set.name, constant.iter().flat_map(|elements| elements.iter()));
        }
        // Chains jump to each other, so create all of them before any rule.
        for chain in &self.chains {
            batch.add_chain(chain);
        }
        for chain in &self.chains {
            if self.rewritten.contains(&chain.name) {
                batch.flush_chain(&chain.name);
            }
            batch.add_rules(&chain.name, &chain.rules);
        }
        for (set, elements) in &self.elements {
            batch.add_elements(set, elements.iter().map(Arc::as_ref));
        }
    }
}

/// The content of a table as listed from the kernel.
#[derive(Debug, Clone, Default)]
pub(crate) struct ListedTable {
    pub chains: Vec<ListedChain>,
    pub sets: Vec<ListedSet>,
    /// The elements of the sets that [`DesiredState::sets_to_read`] names.
    pub elements: BTreeMap<Name, Vec<Element>>,
}

/// The claims on a table, and the objects known to be in the kernel.
#[derive(Debug, Default)]
pub(crate) struct DesiredState {
    /// Sorted by object key, then by precedence. The lowest precedence wins.
    claims: BTreeMap<(ObjectKey, i64, Owner), NftObject>,
    object_keys: BTreeMap<Owner, (i64, Vec<ObjectKey>)>,
    counted_sets: BTreeMap<Name, CountedKeys>,
    held: BTreeMap<ObjectKey, NftObject>,
    /// Keys whose desired object may differ from the kernel's.
    touched: BTreeSet<ObjectKey>,
    /// Sets and chains that are in the kernel but unclaimed.
    idle: BTreeSet<ObjectKey>,
}

impl DesiredState {
    /// Replaces all claims of an owner. In a conflict the lowest `precedence` wins; passing the creation time favours
    /// the older owner.
    pub(crate) fn claim(&mut self, owner: &Owner, precedence: i64, nft_objects: impl IntoIterator<Item = NftObject>) {
        let mut wanted: BTreeMap<ObjectKey, NftObject> = nft_objects
            .into_iter()
            .map(|nft_object| (nft_object.object_key(), nft_object))
            .collect();
        let mut object_keys = Vec::with_capacity(wanted.len());
        if let Some((before, old)) = self.object_keys.remove(owner) {
            for object_key in old {
                let key = (object_key, before, owner.clone());
                let stays = before == precedence
                    && match (wanted.get(&key.0), self.claims.get(&key)) {
                        (Some(new), Some(old)) => new.is(old),
                        _ => false,
                    };
                if stays {
                    wanted.remove(&key.0);
                    object_keys.push(key.0);
                } else {
                    self.claims.remove(&key);
                    self.touched.insert(key.0);
                }
            }
        }
        for (object_key, nft_object) in wanted {
            self.touched.insert(object_key.clone());
            object_keys.push(object_key.clone());
            self.claims.insert((object_key, precedence, owner.clone()), nft_object);
        }
        if !object_keys.is_empty() {
            self.object_keys.insert(owner.clone(), (precedence, object_keys));
        }
    }

    /// Increments the reference count of a key in a [counted set](NftObject::CountedSet).
    pub(crate) fn add(&mut self, set: &Name, key: Key) {
        self.counted_sets.entry(set.clone()).or_default().add(key);
    }

    /// Decrements the reference count of a key in a counted set.
    pub(crate) fn remove(&mut self, set: &Name, key: Key) {
        if let Some(counted_set) = self.counted_sets.get_mut(set) {
            counted_set.remove(key);
        }
    }

    /// Resets all reference counts of a counted set to zero.
    pub(crate) fn clear(&mut self, set: &Name) {
        if let Some(counted_set) = self.counted_sets.get_mut(set) {
            counted_set.clear();
            if counted_set.is_empty() {
                self.counted_sets.remove(set);
            }
        }
    }

    /// Returns the winning claim for a key.
    fn wanted(&self, object_key: &ObjectKey) -> Option<&NftObject> {
        let from = (object_key.clone(), i64::MIN, Owner::default());
        let (key, nft_object) = self.claims.range(from..).next()?;
        (key.0 == *object_key).then_some(nft_object)
    }

    /// Returns whether a set or map has a claimed element with this key.
    pub(crate) fn has_element(&self, set: &str, key: Vec<u8>) -> bool {
        let object_key = ObjectKey::Element(set.into(), ByKey(Arc::new(Element::new(key))));
        self.wanted(&object_key).is_some()
    }

    /// Returns whether a set left by an earlier run is now claimed, so that its elements must be read first.
    pub(crate) fn needs_adoption(&self) -> bool {
        let left = |object_key: &&ObjectKey| matches!(self.held.get(object_key), Some(NftObject::Left(_)));
        self.touched
            .iter()
            .filter(left)
            .any(|object_key| self.wanted(object_key).is_some())
    }

    /// Returns the changes that bring the table to the desired state. Unclaimed sets and chains are kept; see
    /// [`idle`](Self::idle).
    pub(crate) fn changes(&self) -> Changes {
        let mut changes = Changes::default();
        for object_key in &self.touched {
            let (wanted, held) = (self.wanted(object_key), self.held.get(object_key));
            if let (Some(wanted), Some(held)) = (wanted, held)
                && wanted.is(held)
            {
                continue;
            }
            match held {
                Some(NftObject::Element(set, element)) => {
                    changes.gone.entry(set.clone()).or_default().push(element.clone());
                }
                Some(NftObject::Chain(chain)) if wanted.is_some() => {
                    changes.rewritten.insert(chain.name.clone());
                }
                _ => {}
            }
            match wanted {
                None | Some(NftObject::Left(_)) => {}
                Some(NftObject::Set(set) | NftObject::CountedSet(set)) => changes.sets.push((set.clone(), None)),
                Some(NftObject::Constant(set, elements)) => changes.sets.push((set.clone(), Some(elements.clone()))),
                Some(NftObject::Chain(chain)) => changes.chains.push(chain.clone()),
                Some(NftObject::Element(set, element)) => {
                    changes.elements.entry(set.clone()).or_default().push(element.clone());
                }
            }
        }
        for (set, counted_set) in &self.counted_sets {
            if self.is_claimed(set) {
                let [gone, new] = counted_set.changes();
                if !gone.is_empty() {
                    changes.gone.insert(set.clone(), gone);
                }
                if !new.is_empty() {
                    changes.elements.insert(set.clone(), new);
                }
            }
        }
        changes
    }

    fn is_claimed(&self, set: &Name) -> bool {
        self.wanted(&ObjectKey::Set(set.clone())).is_some()
    }

    /// Records that the [`changes`](Self::changes) were committed.
    pub(crate) fn done(&mut self) {
        for object_key in std::mem::take(&mut self.touched) {
            let wanted = self.wanted(&object_key).cloned();
            // An element's key holds the element itself, so remove the old entry first.
            let held = self.held.remove_entry(&object_key);
            match (wanted, &object_key) {
                (Some(nft_object), _) => {
                    self.idle.remove(&object_key);
                    self.held.insert(nft_object.object_key(), nft_object);
                }
                (None, ObjectKey::Element(..)) => {}
                (None, _) => {
                    if let Some((object_key, nft_object)) = held {
                        self.held.insert(object_key.clone(), nft_object);
                        self.idle.insert(object_key);
                    }
                }
            }
        }
        let mut counted_sets = std::mem::take(&mut self.counted_sets);
        counted_sets.retain(|set, counted_set| {
            if self.is_claimed(set) {
                counted_set.done();
            }
            !counted_set.is_empty()
        });
        self.counted_sets = counted_sets;
    }

    /// Returns the unclaimed chains and sets. They are deleted later, in a separate transaction: kernels before 6.2
    /// take a moment to release a deleted map element's reference to a chain.
    pub(crate) fn idle(&self) -> impl Iterator<Item = &ObjectKey> {
        self.idle.iter()
    }

    /// Returns whether there are no claims.
    pub(crate) fn is_unclaimed(&self) -> bool {
        self.claims.is_empty()
    }

    /// Records that all [idle](Self::idle) objects were deleted.
    pub(crate) fn swept(&mut self) {
        for object_key in std::mem::take(&mut self.idle) {
            self.held.remove(&object_key);
            if let ObjectKey::Set(name) = object_key {
                self.counted_sets.remove(&name);
            }
        }
    }

    /// Records that the kernel's table is empty.
    pub(crate) fn forget(&mut self) {
        self.held.clear();
        self.idle.clear();
        self.touched = self.claims.keys().map(|(object_key, ..)| object_key.clone()).collect();
        self.counted_sets.retain(|_, counted_set| {
            counted_set.hold([]);
            !counted_set.is_empty()
        });
    }

    /// Records the table's listed content. Returns false if a claimed name has unexpected content, perhaps from another
    /// release. The table must then be rebuilt.
    pub(crate) fn adopt(&mut self, mut found: ListedTable) -> bool {
        self.forget();
        for listed in found.chains {
            let object_key = ObjectKey::Chain(listed.name.clone());
            let nft_object = match self.wanted(&object_key) {
                Some(NftObject::Chain(chain)) if !listed.is_like(chain) => return false,
                Some(nft_object) => nft_object.clone(),
                None => NftObject::Chain(Arc::new(Chain {
                    comment: listed.comment,
                    ..Chain::new(listed.name, [])
                })),
            };
            self.hold(nft_object);
        }
        for listed in found.sets {
            let mut elements = found.elements.remove(&listed.name).unwrap_or_default();
            let Some(wanted) = self.wanted(&ObjectKey::Set(listed.name.clone())).cloned() else {
                self.hold(NftObject::Left(listed.name));
                continue;
            };
            match &wanted {
                NftObject::Set(set) | NftObject::Constant(set, _) | NftObject::CountedSet(set)
                    if !listed.is_like(set) =>
                {
                    return false;
                }
                NftObject::Constant(_, constant) => {
                    let mut constant = constant.to_vec();
                    constant.sort_unstable();
                    elements.sort_unstable();
                    if constant != elements {
                        return false;
                    }
                }
                NftObject::CountedSet(set) => self.counted_sets.entry(set.name.clone()).or_default().hold(&elements),
                _ => {
                    for element in elements {
                        self.hold(NftObject::Element(listed.name.clone(), Arc::new(element)));
                    }
                }
            }
            self.hold(wanted);
        }
        true
    }

    fn hold(&mut self, nft_object: NftObject) {
        let object_key = nft_object.object_key();
        self.touched.insert(object_key.clone());
        self.held.insert(object_key, nft_object);
    }

    /// Returns the sets whose elements must be read to adopt a table: all claimed sets except dynamic ones.
    pub(crate) fn sets_to_read<'a>(&'a self, sets: &'a [ListedSet]) -> impl Iterator<Item = &'a Name> {
        sets.iter().map(|listed| &listed.name).filter(|name| {
            let wanted = self.wanted(&ObjectKey::Set((*name).clone()));
            match wanted {
                Some(NftObject::Set(set)) => set.written.is_none(),
                wanted => wanted.is_some(),
            }
        })
    }

    /// Returns the number of chains and the number of set and map elements in the table.
    pub(crate) fn size(&self) -> (usize, usize) {
        let chains = self
            .held
            .keys()
            .filter(|object_key| matches!(object_key, ObjectKey::Chain(_)));
        let elements = self
            .held
            .keys()
            .filter(|object_key| matches!(object_key, ObjectKey::Element(..)));
        let counted: usize = self.counted_sets.values().map(CountedKeys::len).sum();
        (chains.count(), elements.count() + counted)
    }
}
