use super::*;

#[test]
fn the_directory_that_is_synced_is_the_files_own() {
    assert_eq!(directory_of(Path::new("value")), Path::new("."));
    assert_eq!(directory_of(Path::new("a/value")), Path::new("a"));
    assert_eq!(directory_of(Path::new("/value")), Path::new("/"));
}

// Builds for models have no directories to try it with.
#[cfg(not(any(tenure_loom, tenure_shuttle)))]
#[test]
fn a_file_is_replaced_and_an_error_names_the_file_and_the_directory() {
    let directory = tempfile::tempdir().unwrap();
    let (new, path) = (directory.path().join("new"), directory.path().join("value"));
    fs::write(&new, "left by a crash").unwrap();
    System.write_new(&new, &path, b"1").unwrap();
    System.put_in_place(&new, &path).unwrap();
    assert_eq!(fs::read(&path).unwrap(), b"1");
    let error = System.put_in_place(&new, &path).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::NotFound);
    assert!(error.to_string().contains("value"), "{error}");
    if cfg!(unix) {
        let missing = directory.path().join("missing");
        assert!(System.sync_directory(&missing).is_err());
    }
}
