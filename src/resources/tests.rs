use std::io;

use super::*;
use crate::types::FencingToken;

fn token(value: u64) -> FencingToken {
    FencingToken::new(value).unwrap()
}

#[test]
fn a_failure_has_its_cause_for_a_source_and_a_stale_token_has_none() {
    let stale = StaleToken {
        presented: token(33),
        highest: token(34),
    };
    let error: ResourceError<io::Error> = stale.into();
    assert!(error.source().is_none());
    let failed = ResourceError::Failed(io::Error::other("the disk is full"));
    let source = failed.source().expect("what failed");
    assert_eq!(source.to_string(), "the disk is full");
}

#[cfg(any(feature = "postgres", feature = "sqlite"))]
#[test]
fn only_a_higher_fence_makes_a_token_stale() {
    let judged = |fence| judge::<io::Error>(fence, token(34)).map_err(|error| error.stale());
    assert_eq!(judged(None), Ok(Unchanged::Missing));
    assert_eq!(judged(Some(34)), Ok(Unchanged::Same));
    // 0 and below are no tokens: programs that know of none put them there.
    for fence in [33, 0, -1] {
        assert_eq!(judged(Some(fence)), Ok(Unchanged::Lower), "{fence}");
    }
    let stale = StaleToken {
        presented: token(34),
        highest: token(35),
    };
    assert_eq!(judged(Some(35)), Err(Some(stale)));
}
