//! Plain leases: acquire, renew, release and expire; tokens and TTLs; batches; memory; what the
//! manager shows of all this.

mod batches;
mod cells;
mod errors;
mod events;
mod expiry;
mod memory;
mod options;
mod reassign;
mod renew_and_release;
mod restarts;
mod snapshots;
mod ttl;
mod values;

use std::error::Error;

use tenure::FencingToken;

fn token(value: u64) -> FencingToken {
    FencingToken::new(value).expect("this is in range")
}

/// An error says more than its name: it names its numbers, and what to do next (I11).
fn advises(error: &dyn Error, numbers: &[&str]) {
    const ADVICE: [&str; 13] = [
        "again", "acquire", "ask", "release", "raise", "use", "check", "keep", "choose", "lower",
        "must", "free", "open",
    ];
    let text = error.to_string();
    assert!(text.len() > 30, "{text:?} is too short to help");
    assert!(
        !text.ends_with('.') && !text.contains('\n'),
        "{text:?} is no error text"
    );
    for number in numbers {
        assert!(text.contains(number), "{text:?} does not say {number}");
    }
    let advice = |word: &str| ADVICE.iter().any(|advice| word.starts_with(advice));
    let words = text.split(|c: char| !c.is_alphabetic());
    assert!(
        words.into_iter().any(advice),
        "{text:?} does not say what to do next"
    );
}
