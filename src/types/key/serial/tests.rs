use super::*;

#[test]
fn keys_and_seeds_survive_text_and_bytes() {
    for raw in [0, 7, u128::from(u64::MAX), 1 << 100, u128::MAX] {
        let both = (Key(raw), HashSeed::new(raw));
        let text = serde_json::to_string(&both).unwrap();
        assert_eq!(both, serde_json::from_str(&text).unwrap());
        let bytes = postcard::to_vec(&both).unwrap();
        assert_eq!(both, postcard::from_bytes(&bytes).unwrap());
    }
    let seven = serde_json::to_string(&Key(7)).unwrap();
    assert_eq!(seven, "\"0x00000000000000000000000000000007\"");
    assert_eq!(postcard::to_vec(&Key(7)).unwrap(), [7]);
}

#[test]
fn an_invalid_identity_is_refused() {
    for bad in ["7", "\"7\"", "\"0x\"", "\"0x+7\"", "\"0xg\"", "null"] {
        assert!(serde_json::from_str::<Key>(bad).is_err(), "{bad}");
    }
    let wide = format!("\"0x1{:032}\"", 0);
    assert!(serde_json::from_str::<Key>(&wide).is_err());
}
