//! Fences that are stored with the data, and the marks of a reservation, in files.

use std::fs;
use std::num::NonZeroU64;
use std::time::Duration;

use tenure::LockManager;
use tenure::reservation::{File, Reservation};
use tenure::resources::{file, sqlite};

use crate::{copies, token};

#[test]
fn a_reservation_hands_out_tokens_above_the_old_mark() {
    let directory = copies(&["format-1/reservation", "format-1/reservation.lock"]);
    let path = directory.path().join("reservation");
    let block = File::open(&path).unwrap().reserve(NonZeroU64::MIN).unwrap();
    assert_eq!(block.first().get(), 1001);
    let reservation = File::options().create(false).open(&path).unwrap();
    let locks = LockManager::builder()
        .reservation(reservation)
        .build()
        .unwrap();
    let lease = locks
        .try_acquire("orders/42", 1, Duration::from_secs(5))
        .unwrap();
    assert!(lease.token().get() > 1001);
}

#[test]
fn a_fenced_file_is_read_and_refuses_stale_tokens() {
    let directory = copies(&["format-1/file", "format-1/file-without-a-value"]);
    let path = directory.path().join("file");
    let stale = file::write(&path, token(33), b"110").unwrap_err();
    assert_eq!(stale.stale().unwrap().highest, token(34));
    let value = file::read(&path, token(34)).unwrap();
    assert_eq!(value.as_deref(), Some(&b"125\nand a second line"[..]));
    file::write(&path, token(35), b"135").unwrap();

    let path = directory.path().join("file-without-a-value");
    assert!(file::read(&path, token(33)).is_err());
    assert_eq!(file::read(&path, token(34)).unwrap(), None);
}

#[test]
fn fenced_rows_of_sqlite_are_read_and_their_triggers_hold() {
    let directory = copies(&["format-1/fenced.sqlite"]);
    let database = rusqlite::Connection::open(directory.path().join("fenced.sqlite")).unwrap();
    let stale = sqlite::write(&database, "account/7", token(33), &"110").unwrap_err();
    assert_eq!(stale.stale().unwrap().highest, token(34));
    let value: Option<String> = sqlite::read(&database, "account/7", token(34)).unwrap();
    assert_eq!(value.as_deref(), Some("125"));
    // A writer without a token, and one that presents a stale one in a statement of its own.
    let plain = "UPDATE fenced_values SET value = '110'";
    assert!(database.execute(plain, []).is_err());
    let late = "UPDATE fenced_values SET value = '110', fence = 33 WHERE key = 'account/7'";
    assert!(sqlite::is_stale(&database.execute(late, []).unwrap_err()));
    sqlite::write(&database, "account/7", token(35), &"135").unwrap();
    // A key that was read under a token and never written.
    assert!(sqlite::read::<Option<String>>(&database, "account/8", token(34)).is_err());
    fs::remove_file(directory.path().join("fenced.sqlite")).unwrap();
}
