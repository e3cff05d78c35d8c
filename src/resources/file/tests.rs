use super::*;

#[test]
fn content_is_split_as_it_was_joined() {
    let token = FencingToken::MAX;
    for value in [None, Some(&b""[..]), Some(b"a\n\nb"), Some(&[0, 255, 10])] {
        let content = join(token, value);
        assert_eq!(split(&content).unwrap(), (token, value), "{content:?}");
    }
}

#[test]
fn a_fence_is_raised_and_not_written_again() {
    let raised = |content: &[u8], to| {
        let token = FencingToken::new(to).unwrap();
        with_fence_raised(Some(content), token).unwrap()
    };
    assert_eq!(raised(b"34\nx", 34), None);
    assert_eq!(raised(b"34\nx", 35).as_deref(), Some(&b"35\nx"[..]));
    assert_eq!(raised(b"34", 34), None);
}

#[test]
fn content_without_a_token_is_an_error_and_no_token() {
    for content in [
        &b""[..],
        b"\n",
        b"0\n",
        b"-1\n",
        b"{}",
        b"9223372036854775808\n",
        b"\xff\n",
    ] {
        let error = split(content).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{content:?}");
    }
}
