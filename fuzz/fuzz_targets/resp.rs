//! Any bytes from a client of `tenure serve`: a command is read when it is whole, and never before.
//!
//! `RUSTC_BOOTSTRAP=1 cargo fuzz run resp -- -max_total_time=60 -dict=fuzz/dictionaries/resp`

#![no_main]

use libfuzzer_sys::fuzz_target;

#[allow(dead_code, reason = "nothing is answered")]
#[path = "../../cli/serve/resp.rs"]
mod resp;

#[path = "../../cli/serve/glob.rs"]
mod glob;

use resp::{Limits, Parsed, parse, unquote};

const LIMITS: Limits = Limits {
    arguments: 16,
    argument: 300,
    command: 4096,
};

fuzz_target!(|data: &[u8]| {
    let (mut rest, mut places, mut again) = (data, vec![], vec![]);
    while !rest.is_empty() {
        match parse(rest, &mut places, LIMITS) {
            Ok(Parsed::Command(length)) => {
                assert!((1..=rest.len()).contains(&length));
                assert!(places.len() <= LIMITS.arguments);
                assert!(
                    places
                        .iter()
                        .all(|place| place.start <= place.end && place.end < length)
                );
                // What follows makes no difference, and a part is no command.
                assert_eq!(
                    parse(&rest[..length], &mut again, LIMITS),
                    Ok(Parsed::Command(length))
                );
                assert_eq!(places, again);
                let part = parse(&rest[..length - 1], &mut again, LIMITS);
                assert!(
                    matches!(part, Ok(Parsed::Incomplete(least)) if least >= length),
                    "{part:?}"
                );
                let mut command = rest[..length].to_vec();
                unquote(&mut command, &mut places);
                for word in places.iter().map(|place| &command[place.clone()]) {
                    assert!(word.len() <= LIMITS.argument);
                    // Any word is a pattern. With its bytes escaped, it matches itself.
                    glob::matches(word, &command);
                    let escaped: Vec<u8> = word.iter().flat_map(|&byte| [b'\\', byte]).collect();
                    assert!(glob::matches(&escaped, word));
                }
                rest = &rest[length..];
            }
            Ok(Parsed::Incomplete(least)) => {
                assert!(least > rest.len());
                return;
            }
            Err(malformed) => {
                assert!(malformed.to_string().starts_with("ERR "));
                return;
            }
        }
    }
});
