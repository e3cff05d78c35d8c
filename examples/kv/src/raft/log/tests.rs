use openraft::Vote;

use super::*;

/// The file of a log in which the terms 1 to 3 were saved, each with a sync of its own.
async fn three_votes(path: &Path) -> Vec<u8> {
    let mut log = Log::open(path.to_owned()).unwrap();
    for term in 1..=3 {
        log.save_vote(&Vote::new(term, 0)).await.unwrap();
    }
    fs::read(path).unwrap()
}

fn vote_in(path: &Path, bytes: &[u8]) -> io::Result<Option<VoteOf<Types>>> {
    fs::write(path, bytes).unwrap();
    let log = Log::open(path.to_owned())?;
    Ok(log.content.lock().vote)
}

#[tokio::test]
async fn a_log_that_lacks_any_synced_byte_is_refused_and_left_as_it_is() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("log");
    let whole = three_votes(&path).await;
    for at in 0..whole.len() {
        let mut flipped = whole.clone();
        flipped[at] ^= 1;
        for damaged in [&flipped[..], &whole[..at]] {
            let error = vote_in(&path, damaged).expect_err(&format!("byte {at}"));
            assert_eq!(error.kind(), io::ErrorKind::InvalidData);
            assert_eq!(fs::read(&path).unwrap(), damaged);
        }
    }
}

#[tokio::test]
async fn records_that_a_crash_has_torn_are_dropped() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("log");
    let whole = three_votes(&path).await;
    let next = seal(&Record::Vote(Vote::new(4, 0))).unwrap();
    // A disk may write the later part of a batch first.
    let with_hole = [&vec![0; next.len()], &next[..]].concat();
    for tail in [&[], &next[..3], &next[..next.len() - 1], &with_hole] {
        let vote = vote_in(&path, &[&whole, tail].concat());
        assert_eq!(vote.unwrap(), Some(Vote::new(3, 0)));
    }
}
