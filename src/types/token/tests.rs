use super::*;

fn token(value: u64) -> FencingToken {
    FencingToken::new(value).unwrap()
}

#[test]
fn every_token_fits_a_positive_signed_column() {
    for value in [1, 2, i64::MAX as u64 - 1, i64::MAX as u64] {
        let token = token(value);
        assert_eq!(token.get(), value);
        assert!(token.as_i64() > 0);
        assert_eq!(FencingToken::try_from(i64::from(token)), Ok(token));
        assert_eq!(FencingToken::try_from(u64::from(token)), Ok(token));
        assert_eq!(NonZeroU64::from(token).get(), value);
    }
}

#[test]
fn numbers_that_are_never_granted_are_refused() {
    let too_large = i64::MAX as u64 + 1;
    assert_eq!(FencingToken::new(0), Err(TokenError::Zero));
    assert_eq!(FencingToken::try_from(0_i64), Err(TokenError::Zero));
    assert_eq!(
        FencingToken::new(too_large),
        Err(TokenError::TooLarge { value: too_large })
    );
    assert_eq!(
        FencingToken::try_from(-1_i64),
        Err(TokenError::Negative { value: -1 })
    );
}

#[test]
fn tokens_order_as_their_numbers_do() {
    assert!(token(9) < token(10));
    assert_eq!(token(9).next(), Some(token(10)));
    assert_eq!(FencingToken::MAX.next(), None);
    assert_eq!(token(i64::MAX as u64 - 1).next(), Some(FencingToken::MAX));
}

#[test]
fn a_printed_token_parses_back() {
    for value in [1, 42, i64::MAX as u64] {
        assert_eq!(token(value).to_string().parse(), Ok(token(value)));
    }
    assert_eq!(format!("{:>4}", token(42)), "  42");
}

#[test]
fn text_that_is_no_token_says_why() {
    let too_large = |value| TokenError::TooLarge { value };
    for (text, error) in [
        ("0", TokenError::Zero),
        ("-5", TokenError::Negative { value: -5 }),
        ("", TokenError::NotANumber),
        ("five", TokenError::NotANumber),
        ("5 ", TokenError::NotANumber),
        ("9223372036854775808", too_large(1 << 63)),
        ("99999999999999999999", too_large(u64::MAX)),
    ] {
        assert_eq!(text.parse::<FencingToken>(), Err(error), "{text:?}");
    }
}

#[test]
fn every_error_names_the_number_and_the_remedy() {
    let text = TokenError::TooLarge { value: 1 << 63 }.to_string();
    assert!(
        text.contains("9223372036854775808") && text.contains("check"),
        "{text}"
    );
    let text = TokenError::Negative { value: -5 }.to_string();
    assert!(text.contains("-5") && text.contains("check"), "{text}");
    assert!(TokenError::Zero.to_string().contains("start at 1"));
    assert!(TokenError::NotANumber.to_string().contains("decimal"));
}

#[cfg(feature = "serde")]
#[test]
fn serde_sees_a_plain_number_and_refuses_what_is_no_token() {
    assert_eq!(serde_json::to_string(&token(42)).unwrap(), "42");
    assert_eq!(
        serde_json::from_str::<FencingToken>("42").unwrap(),
        token(42)
    );
    for bad in ["0", "9223372036854775808", "-1", "\"42\"", "null"] {
        assert!(serde_json::from_str::<FencingToken>(bad).is_err(), "{bad}");
    }
    let error = serde_json::from_str::<FencingToken>("0").unwrap_err();
    assert!(error.to_string().contains("start at 1"), "{error}");
}
