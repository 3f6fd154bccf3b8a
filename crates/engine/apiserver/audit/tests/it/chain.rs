//! The hash chain of the audit log.

use engenho_audit::chain::*;
use proptest::prelude::*;

fn log(events: usize) -> Vec<Vec<u8>> {
    let mut head = Head::default();
    let line = |i: usize| {
        let mut out = Vec::new();
        append(
            &mut head,
            format!("{{\"auditID\":\"{i}\",\"link\":\"no\"}}").as_bytes(),
            &mut out,
        );
        out
    };
    (0..events).map(line).collect()
}

fn verify(lines: &[Vec<u8>]) -> Result<Head, (usize, VerifyError)> {
    let mut verifier = Verifier::default();
    for (i, line) in lines.iter().enumerate() {
        verifier.line(line).map_err(|error| (i, error))?;
    }
    Ok(verifier.head())
}

#[test]
fn lines_are_json_and_verify() {
    let lines = log(5);
    assert_eq!(verify(&lines).map(|head| head.seq), Ok(5));
    let last: serde_json::Value = serde_json::from_slice(&lines[4]).expect("JSON");
    assert_eq!(last["link"]["seq"], 5);
    assert_eq!(head_of(&lines[4]), verify(&lines).ok());
    // A log whose oldest files were deleted starts at a later sequence number.
    assert_eq!(verify(&lines[2..]).map(|head| head.seq), Ok(5));
}

#[test]
fn removed_reordered_and_replaced_lines_are_detected() {
    let lines = log(6);
    let mut removed = lines.clone();
    removed.drain(2..4);
    assert_eq!(verify(&removed), Err((2, VerifyError::Removed { first: 3, last: 4 })));
    let mut swapped = lines.clone();
    swapped.swap(1, 2);
    assert_eq!(verify(&swapped), Err((1, VerifyError::Removed { first: 2, last: 2 })));
    let mut twice = lines.clone();
    twice.insert(3, lines[2].clone());
    assert_eq!(verify(&twice), Err((3, VerifyError::Displaced { seq: 3, wanted: 4 })));
    // A rewritten line with a valid hash of its own does not match the next line's `prev`.
    let mut head = head_of(&lines[1]).expect("a head");
    let mut forged = lines.clone();
    forged[2].clear();
    append(&mut head, b"{\"auditID\":\"x\"}", &mut forged[2]);
    assert_eq!(verify(&forged), Err((3, VerifyError::Replaced { seq: 3 })));
    assert_eq!(verify(&[b"{}\n".to_vec()]), Err((0, VerifyError::Foreign)));
}

proptest! {
    #[test]
    fn any_changed_byte_is_detected(at in 0_usize..6, offset: proptest::sample::Index, byte: u8) {
        let mut lines = log(6);
        let index = offset.index(lines[at].len() - 1);
        prop_assume!(lines[at][index] != byte);
        lines[at][index] = byte;
        let found = verify(&lines);
        prop_assert!(matches!(found, Err((i, _)) if i == at || i == at + 1), "{found:?}");
    }

    #[test]
    fn arbitrary_bytes_fail_verification(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
        prop_assert_eq!(verify(&[bytes]).is_ok(), false);
    }
}
