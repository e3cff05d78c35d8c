use openraft::Vote;
use tokio::net::TcpListener;
use tokio::time::timeout;

use super::*;

#[tokio::test]
async fn a_call_over_a_silent_connection_fails_and_the_next_one_connects_again() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut peers = Peers {
        addresses: vec![listener.local_addr().unwrap()],
        group: 0,
    };
    tokio::spawn(async move {
        let _silent = listener.accept().await.unwrap();
        let mut caller = Connection::new(listener.accept().await.unwrap().0).unwrap();
        caller.receive::<Call>().await.unwrap();
        caller.send(&"answer").await.unwrap();
    });
    let mut peer = peers.new_client(0, &()).await;
    let mut call = async |limit| {
        let vote = RaftCall::Vote(VoteRequest::new(Vote::new(1, 0), None));
        let option = RPCOption::new(limit);
        let answer = timeout(Duration::from_secs(20), peer.call::<String>(vote, &option));
        answer.await.expect("the call has no timeout")
    };
    call(Duration::from_millis(50)).await.unwrap_err();
    assert_eq!(call(Duration::from_secs(10)).await.unwrap(), "answer");
}
