//! Tests of pod CIDR allocation.

use std::collections::BTreeSet;

use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::fixtures::objects;

fn ranges(texts: &[&str]) -> Vec<CidrSet> {
    texts.iter().map(|text| CidrSet::new(text.parse().unwrap())).collect()
}

fn nodes(blocks: &[&[&str]]) -> Vec<Arc<Node>> {
    let node = |(number, blocks): (usize, &&[&str])| {
        let spec = if blocks.is_empty() {
            json!({})
        } else {
            json!({"podCIDR": blocks[0], "podCIDRs": blocks})
        };
        json!({"metadata": {"name": format!("n{number}")}, "spec": spec})
    };
    objects(&blocks.iter().enumerate().map(node).collect::<Vec<Value>>())
}

fn given(nodes: &[Arc<Node>], ranges: &[CidrSet], reserved: &[&str], next: &mut [u128]) -> (Vec<String>, usize) {
    let reserved: Vec<IpNet> = reserved.iter().map(|text| text.parse().unwrap()).collect();
    let plan = plan(nodes, ranges, &reserved, next);
    (
        plan.assign.into_iter().flat_map(|(_, blocks)| blocks).collect(),
        plan.exhausted.len(),
    )
}

#[test]
fn cidrs_are_allocated_in_order_and_reused_last() {
    let both = ranges(&["10.244.0.0/16", "fd00::/56"]);
    let mut next = [0, 0];
    let first = given(&nodes(&[&[], &[]]), &both, &[], &mut next);
    let wanted = ["10.244.0.0/24", "fd00::/64", "10.244.1.0/24", "fd00:0:0:1::/64"].map(str::to_owned);
    assert_eq!(first, (wanted.to_vec(), 0));
    // The second Node was deleted. Its CIDRs are not reused immediately.
    let later = given(&nodes(&[&["10.244.0.0/24", "fd00::/64"], &[]]), &both, &[], &mut next);
    assert_eq!(later.0, ["10.244.2.0/24", "fd00:0:0:2::/64"]);
}

#[test]
fn allocation_wraps_around_and_reports_exhaustion() {
    let small = ranges(&["10.0.0.0/22"]);
    let full = nodes(&[&["10.0.0.0/24"], &[], &[], &[], &["10.0.1.128/25"]]);
    let (blocks, exhausted) = given(&full, &small, &[], &mut [3]);
    assert_eq!(
        (blocks, exhausted),
        (vec!["10.0.3.0/24".to_owned(), "10.0.2.0/24".to_owned()], 1)
    );
    let (blocks, exhausted) = given(&nodes(&[&[], &[]]), &small, &["10.0.0.0/23", "10.0.2.0/25"], &mut [0]);
    assert_eq!((blocks, exhausted), (vec!["10.0.3.0/24".to_owned()], 1));
    // A small cluster CIDR gets smaller blocks.
    assert_eq!(
        given(&nodes(&[&[], &[]]), &ranges(&["10.0.0.0/26"]), &[], &mut [0]).0,
        ["10.0.0.0/29", "10.0.0.8/29"]
    );
    let whole = nodes(&[&["10.0.0.0/8"], &[]]);
    assert_eq!(given(&whole, &small, &[], &mut [0]).1, 1);
}

proptest! {
    #[test]
    fn no_cidr_is_allocated_twice(steps in prop::collection::vec((0_usize..40, any::<bool>()), 0..120)) {
        let (ranges, mut next) = (ranges(&["10.0.0.0/19"]), [0]);
        let mut blocks: Vec<Option<String>> = vec![None; 40];
        let mut exists = [false; 40];
        for (number, appears) in steps {
            exists[number] = appears;
            if !appears {
                blocks[number] = None;
            }
            let all: Vec<Value> = (0..40).filter(|n| exists[*n]).map(|n| json!({
                "metadata": {"name": n.to_string()},
                "spec": {"podCIDRs": blocks[n].iter().collect::<Vec<_>>()},
            })).collect();
            let nodes = objects::<Node>(&all);
            let plan = plan(&nodes, &ranges, &[], &mut next);
            for (node, given) in &plan.assign {
                let number: usize = node.metadata.name.as_ref().unwrap().parse().unwrap();
                blocks[number] = Some(given[0].clone());
            }
            let with: Vec<&String> = blocks.iter().flatten().collect();
            prop_assert_eq!(with.iter().collect::<BTreeSet<_>>().len(), with.len());
            let count = exists.iter().filter(|exists| **exists).count();
            prop_assert_eq!(with.len(), count.min(32));
            prop_assert_eq!(plan.exhausted.len(), count.saturating_sub(32));
        }
    }
}
