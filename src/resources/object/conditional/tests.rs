use super::*;

#[test]
fn an_object_that_is_gone_is_looked_for_again_and_a_bucket_that_is_not_there_is_an_error() {
    let not_found = || {
        Err(Error::NotFound {
            path: "account-7".to_owned(),
            source: "it is gone".into(),
        })
    };
    assert!(matches!(refusal(not_found(), true), Ok(Some(_))));
    let failed = refusal(not_found(), false);
    assert!(matches!(
        failed,
        Err(ResourceError::Failed(Error::NotFound { .. }))
    ));
    for replaces in [false, true] {
        let overtaken = Error::AlreadyExists {
            path: "account-7".to_owned(),
            source: "it is there".into(),
        };
        assert!(matches!(refusal(Err(overtaken), replaces), Ok(Some(_))));
        let other = foreign(&Path::from("account-7"), &std::io::Error::other("said"));
        let failed = refusal(Err(other), replaces);
        assert!(matches!(failed, Err(ResourceError::Failed(_))));
        assert!(matches!(refusal(Ok(()), replaces), Ok(None)));
    }
}
