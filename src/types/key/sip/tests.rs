use super::*;
use proptest::prelude::*;
use siphasher::sip128::SipHasher13;

proptest! {
    #[test]
    fn every_length_has_the_hash_of_the_published_algorithm(
        secret in any::<u128>(),
        bytes in prop::collection::vec(any::<u8>(), 300),
    ) {
        let oracle = SipHasher13::new_with_key(&secret.to_le_bytes());
        // Only the lowest byte of the length is hashed.
        for length in (0..=72).chain(254..=258) {
            let (bytes, expected) = (&bytes[..length], oracle.hash(&bytes[..length]));
            prop_assert_eq!(hash(secret, bytes), Hash128(expected.h1, expected.h2));
            prop_assert_eq!(u128::from(hash(secret, bytes)), u128::from(expected));
        }
    }
}
