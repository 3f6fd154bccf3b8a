//! Tests of random histories of the pure core.

use sim_core::{Setup, run};

fn setup(seed: u64) -> Setup {
    Setup {
        seed,
        members_min: 3,
        members_max: 9,
        trace: true,
    }
}

#[test]
fn same_seed_produces_identical_trace() {
    for seed in [0, 5] {
        let traces = [(); 2].map(|()| {
            run(&setup(seed))
                .map(|report| report.trace)
                .unwrap_or_else(|f| f.to_string())
        });
        assert!(traces[0].len() > 100);
        assert_eq!(traces[0], traces[1]);
    }
}

#[test]
fn random_histories_satisfy_invariants() {
    for seed in 0..200 {
        if let Err(failure) = run(&Setup::drawn(seed)) {
            panic!("{failure}\nreplay: cargo run -p sim -- --core --seed {seed} --trace");
        }
    }
}

#[test]
fn drawn_cluster_sizes_are_mostly_small() {
    let sizes: Vec<_> = (0..10_000).map(|seed| Setup::drawn(seed).members_max).collect();
    let count = |members_max| sizes.iter().filter(|size| **size == members_max).count();
    assert!((150..250).contains(&count(200)), "{}", count(200));
    assert!((8_000..9_500).contains(&count(12)), "{}", count(12));
}
