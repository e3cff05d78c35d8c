use super::*;

/// The verdict on a run with this memory, in KiB above 32 MiB: resident, and all other figures.
fn run(
    seconds: u32,
    resident: impl Fn(u32) -> u32,
    other: impl Fn(u32) -> [u32; 2],
) -> MemoryVerdict {
    let bytes = |kib: u32| (32 << 20) + 1024 * u64::from(kib);
    let mut samples = Samples::new(u64::from(seconds)).taken;
    for second in 0..seconds {
        samples.push(Sample {
            second: f64::from(second),
            resident_bytes: Some(bytes(resident(second))),
            heap_bytes: bytes(other(second)[0]),
            manager_bytes: bytes(other(second)[1]),
            leases: 0,
            buckets: 0,
            waiting: 0,
            grants_per_s: 0,
            expiries_per_s: 0,
            latency: [None; _],
        });
    }
    MemoryVerdict::of(&samples)
}

#[test]
fn memory_that_stays_is_flat_whatever_its_noise() {
    let noise = |second| second * 7919 % 1500;
    assert!(run(1200, noise, |_| [0; 2]).flat);
    // A size that it finds early on.
    assert!(run(1200, |second| 40 * second.min(100), |_| [0; 2]).flat);
}

#[test]
fn memory_that_grows_is_not_flat_whichever_figure_shows_it() {
    assert!(!run(1200, |second| 4 * second, |_| [0; 2]).flat);
    // 1 KiB a second: an eighth of a byte for each grant.
    assert!(!run(1200, |_| 0, |second| [second, 0]).flat);
    assert!(!run(1200, |_| 0, |second| [0, second]).flat);
}

#[test]
fn a_short_run_is_not_judged() {
    let verdict = run(JUDGED_FROM as u32 - 1, |second| 1000 * second, |_| [0; 2]);
    assert!(!verdict.judged && !verdict.flat);
    assert!(run(JUDGED_FROM as u32, |_| 0, |_| [0; 2]).judged);
}
