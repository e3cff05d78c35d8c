use super::{KEPT, RunHistory};

/// Restarts or writes at random, and returns whether the directory has changed.
fn step(runs: &mut RunHistory, random: &mut fastrand::Rng) -> bool {
    let (version, next) = runs.present().synced;
    match random.u8(..4) {
        0 => runs.begin(random.u64(..), (version, next)),
        1 => runs.advance((version, next + 1)),
        // A truncation.
        2 => runs.advance((version + 1, random.u64(..=next))),
        _ => return false,
    }
    true
}

#[test]
fn a_directory_includes_its_own_past_and_an_old_copy_nothing_that_came_later() {
    for seed in 0..200 {
        let (mut random, mut runs) = (fastrand::Rng::with_seed(seed), RunHistory::default());
        runs.begin(1, (0, 0));
        let mut past = vec![runs.present()];
        for _ in 0..random.usize(..8 * KEPT) {
            step(&mut runs, &mut random);
            past.push(runs.present());
        }
        let (mut copy, mut lost) = (runs.clone(), vec![]);
        for _ in 0..20 {
            if step(&mut runs, &mut random) {
                lost.push(runs.present());
            }
        }
        assert!(
            past.iter()
                .chain(&lost)
                .all(|progress| runs.include(progress))
        );

        // The copy is started, and may get further than the original before it meets a peer.
        copy.begin(random.u64(..), copy.present().synced);
        for _ in 0..40 {
            step(&mut copy, &mut random);
        }
        assert!(
            past.iter().all(|progress| copy.include(progress)),
            "seed {seed}"
        );
        assert!(
            !lost.iter().any(|progress| copy.include(progress)),
            "seed {seed}"
        );

        copy.begin_after(runs.present().run, 2, copy.present().synced);
        assert!(
            lost.iter().all(|progress| copy.include(progress)),
            "seed {seed}"
        );
    }
}
