use super::*;

#[test]
fn what_the_server_says_is_told_apart_by_what_helps() {
    let meant = |code| match classify("tokens", "SELECT", &code, "said") {
        Fault::Transient(reason) => ("another attempt", reason),
        Fault::Final(ReservationError::Storage { reason }) => ("room or rights", reason),
        Fault::Final(ReservationError::Corrupt { reason }) => ("another table", reason),
        Fault::Final(ReservationError::Unavailable { reason }) => ("other options", reason),
        Fault::Final(error) => panic!("{error}"),
    };
    for (code, helps) in [
        (SqlState::READ_ONLY_SQL_TRANSACTION, "another attempt"),
        (SqlState::ADMIN_SHUTDOWN, "another attempt"),
        (SqlState::from_code(""), "another attempt"),
        (SqlState::TOO_MANY_CONNECTIONS, "another attempt"),
        (SqlState::DISK_FULL, "room or rights"),
        (SqlState::OUT_OF_MEMORY, "room or rights"),
        (SqlState::UNDEFINED_TABLE, "room or rights"),
        (SqlState::INSUFFICIENT_PRIVILEGE, "room or rights"),
        (SqlState::UNDEFINED_COLUMN, "another table"),
        (SqlState::NUMERIC_VALUE_OUT_OF_RANGE, "another table"),
        (SqlState::CHECK_VIOLATION, "another table"),
        (SqlState::INVALID_PASSWORD, "other options"),
        (SqlState::INVALID_CATALOG_NAME, "other options"),
    ] {
        let said = format!("said ({})", code.code());
        let (meant, reason) = meant(code);
        assert_eq!(meant, helps, "{said}");
        assert!(reason.contains(&said), "{reason}");
    }
}

#[test]
fn a_table_is_an_identifier_and_nothing_else() {
    assert_eq!(quoted("app.Tokens").unwrap(), r#""app"."Tokens""#);
    assert_eq!(quoted(r#"a"; DROP"#).unwrap(), r#""a""; DROP""#);
    let longest = "x".repeat(63);
    assert_eq!(quoted(&longest).unwrap(), format!("\"{longest}\""));
    for name in ["", "a.", ".a", "a.b.c", "a\0", &"x".repeat(64)] {
        assert!(quoted(name).is_err(), "{name:?}");
    }
}
