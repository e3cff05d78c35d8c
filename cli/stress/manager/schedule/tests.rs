use super::*;

#[test]
fn a_wait_of_the_driver_is_counted_once() {
    let directory = tempfile::tempdir().unwrap();
    for (task, name) in [("1", "stress\n"), ("2", "tenure-driver\n")] {
        let task = directory.path().join(task);
        fs::create_dir(&task).unwrap();
        fs::write(task.join("comm"), name).unwrap();
        fs::write(task.join("schedstat"), "12 5000 7\n").unwrap();
    }
    let waits = DriverWaits {
        schedstat: find(directory.path()),
        seen: AtomicU64::new(1000),
    };
    assert_eq!(waits.since(), Duration::from_micros(4));
    assert_eq!(waits.since(), Duration::ZERO);
    fs::write(directory.path().join("2/schedstat"), "13 5500 8\n").unwrap();
    assert_eq!(waits.since(), Duration::from_nanos(500));
}

#[test]
fn on_systems_without_schedstat_it_has_not_waited() {
    let waits = DriverWaits {
        schedstat: find(Path::new("/no such directory")),
        seen: AtomicU64::new(0),
    };
    assert_eq!(waits.since(), Duration::ZERO);
}
