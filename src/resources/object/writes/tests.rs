use super::*;

#[test]
fn a_writer_finds_its_id_until_many_others_have_written() {
    let none = Attributes::new();
    let before = Writes::of(&none, Some("\"0x8D-1\""));
    assert_eq!(before.0, "version-0x8D1");
    let mine = WriteId::new();
    let mut now = Writes::of(&before.followed_by(&mine, &none), None);
    for _ in 1..KEPT {
        assert!(now.include(&mine));
        assert!(!before.include(&mine));
        now = Writes::of(&now.followed_by(&WriteId::new(), &none), None);
    }
    assert!(now.include(&mine) && !now.go_back_to(&before));
    now = Writes::of(&now.followed_by(&WriteId::new(), &none), None);
    assert!(!now.include(&mine) && !now.go_back_to(&before));
    assert!(now.0.len() < 1024, "{}", now.0.len());
}

#[test]
fn writes_that_go_back_to_what_was_read_leave_none_out() {
    for before in [Writes::none(), Writes::of(&Attributes::new(), Some("3"))] {
        let now = Writes::of(
            &before.followed_by(&WriteId::new(), &Attributes::new()),
            None,
        );
        assert!(now.go_back_to(&before));
        // A write that leaves no id breaks the chain.
        let now = Writes::of(&Attributes::new(), Some("5"));
        assert!(!now.go_back_to(&before));
    }
}

#[test]
fn only_a_client_that_says_so_has_sent_a_put_once() {
    let refusal = |source: &str| Error::Precondition {
        path: "account-7".to_owned(),
        source: source.into(),
    };
    let once = "Error performing PUT http://localhost/b/account-7 in 1.2ms - Server returned non-2xx status \
                code: 412 Precondition Failed: ";
    let again = "Error performing PUT http://localhost/b/account-7 in 1.2s, after 2 retries, max_retries: 10, \
                 retry_timeout: 180s  - Server returned non-2xx status code: 412 Precondition Failed: ";
    assert!(was_sent_once(&refusal(once)));
    assert!(!was_sent_once(&refusal(again)));
    assert!(!was_sent_once(&refusal("it is another one")));
}
