use super::*;
use clap::Parser;

#[derive(Debug, Parser)]
struct Cli {
    #[command(flatten)]
    args: Args,
}

fn stage(leases: u32, buckets: u64) -> Stage {
    Stage {
        name: "",
        seconds: 0.0,
        leases: leases.into(),
        resident_bytes: Some(10 << 20),
        heap_bytes: 10 << 20,
        manager_bytes: 0,
        buckets,
        cells: 20_100,
        wheel_bytes: 0,
        names: 0,
    }
}

/// The number of violations of a run that is right, but for a `change` to one stage.
fn violations(at: usize, change: impl FnOnce(&mut Stage)) -> u64 {
    let args = Cli::parse_from(["", "--spike", "--keys", "20000"]).args;
    let (up, down) = (stage(20_000, 65_536), stage(SPIKE_REST, 16_384));
    let mut stages = [&down, &up, &down, &down, &up, &down, &down].map(Clone::clone);
    change(&mut stages[at]);
    let mut tally = Tally::new();
    judge(&args, &stages, &mut tally);
    tally.violations()
}

#[test]
fn every_wrong_stage_is_a_violation() {
    assert_eq!(violations(0, |_| ()), 0);
    assert_eq!(violations(1, |up| up.leases -= 1), 1);
    assert_eq!(violations(5, |down| down.leases += 1), 1);
    assert_eq!(violations(2, |down| down.buckets = 65_536), 1);
    assert_eq!(violations(4, |up| up.cells = 40_000), 1);
    assert_eq!(violations(3, |trimmed| trimmed.heap_bytes += 8 << 20), 1);
    assert_eq!(violations(6, |trimmed| trimmed.heap_bytes += 8 << 20), 2);
    assert_eq!(violations(5, |idle| idle.heap_bytes += 8 << 20), 0);
}
