//! Serial numbers that name the requesting member.

use engenho_pki::{CLOCK_MIN_MS, ClientSubject, ClusterCa, Serial};

#[test]
fn serial_identifies_only_the_requesting_member() {
    let ca = ClusterCa::generate("c", CLOCK_MIN_MS).unwrap();
    let issue = |ca: &ClusterCa| {
        let subject = ClientSubject::new("ana", ["a", "b"]);
        let issued = ca.issue_client(&subject, std::time::Duration::from_secs(60), CLOCK_MIN_MS);
        Serial::of(issued.unwrap().certificate()).unwrap()
    };
    let (named, plain) = (issue(&ca.on_behalf_of(&[7; 32])), issue(&ca));
    assert!(named.names(&[7; 32]) && !named.names(&[8; 32]) && !plain.names(&[7; 32]));
    assert_eq!((named.to_string().len(), plain.to_string().len()), (40, 32));
    assert_eq!(Serial::from_hex(&named.to_string()), Some(named));
}
