use super::*;

#[test]
fn versions_from_3_4_31_and_3_5_13_on_keep_renewed_leases() {
    for (version, keeps) in [
        ("3.3.27", false),
        ("3.4.0", false),
        ("3.4.23", false),
        ("3.4.30", false),
        ("3.4.31", true),
        ("3.4.100", true),
        ("3.5.0", false),
        ("3.5.0-rc.1", false),
        ("3.5.9", false),
        ("3.5.12", false),
        ("3.5.13", true),
        ("3.5.13+vendor", true),
        ("3.6.0-alpha.0", false),
        ("3.6.0-rc.2", true),
        ("3.6.0", true),
        ("3.10.1", true),
        ("4.0.0", true),
        ("2.3.8", false),
        // An unreadable version is not taken for a good one.
        ("", false),
        ("3.5", false),
        ("three", false),
        ("3.5.13.1", false),
    ] {
        assert_eq!(keeps_renewed_leases(version), keeps, "{version:?}");
    }
}
