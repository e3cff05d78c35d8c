use super::*;

#[test]
fn a_lock_that_a_signal_has_interrupted_is_asked_for_again() {
    let interrupted = || TryLockError::Error(io::ErrorKind::Interrupted.into());
    let mut answers = vec![Ok(()), Err(interrupted()), Err(interrupted())];
    assert!(uninterrupted(|| answers.pop().unwrap()).is_ok());
    assert!(answers.is_empty());
    let mut answers = vec![Err(TryLockError::WouldBlock), Err(interrupted())];
    let held = uninterrupted(|| answers.pop().unwrap());
    assert!(matches!(held, Err(TryLockError::WouldBlock)));
}
